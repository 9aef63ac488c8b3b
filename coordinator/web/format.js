// Numbers and times as people read them. What is not known is a dash.

export const DASH = '–';
const known = value => value !== null && value !== undefined;
const whole = new Intl.NumberFormat('en-US', {maximumFractionDigits: 0});
const short = new Intl.NumberFormat('en-US', {notation: 'compact', maximumSignificantDigits: 3});

export const count = value => (known(value) ? whole.format(value) : DASH);
export const compact = value => (known(value) ? short.format(value) : DASH);
export const percent = share => (known(share) ? `${Math.round(share * 100)}%` : DASH);
export const plural = (number, word) => `${count(number)} ${word}${number === 1 ? '' : 's'}`;
export const sentence = text => text.charAt(0).toUpperCase() + text.slice(1);

export function bytes(value) {
  if (!known(value)) return DASH;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  const scaled = value / 1024 ** power;
  return `${scaled.toFixed(power && scaled < 100 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** A length of time, from milliseconds. */
export function span(ms) {
  if (!known(ms) || ms < 0) return DASH;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60_000) return `${(ms / 1000).toFixed(ms < 10_000 ? 2 : 0)} s`;
  const seconds = Math.floor(ms / 1000);
  const [minutes, hours, days] = [60, 3600, 86_400].map(unit => Math.floor(seconds / unit));
  if (!hours) return `${minutes} min ${seconds % 60} s`;
  if (!days) return `${hours} h ${minutes % 60} min`;
  return days < 730 ? `${days} d ${hours % 24} h` : `${Math.floor(days / 365.25)} years`;
}

const two = number => String(number).padStart(2, '0');

/** A moment on the reader's clock, with its day unless that is today. */
export function moment(ms) {
  if (!(ms > 0)) return DASH;
  const at = new Date(ms);
  const time = [at.getHours(), at.getMinutes(), at.getSeconds()].map(two).join(':');
  if (at.toDateString() === new Date().toDateString()) return time;
  return `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} ${time}`;
}

// A source that has ended sends the greatest watermark, which no calendar holds.
const isDate = ms => known(ms) && Math.abs(ms) < 2.5e14;

/** Event time as the rows have it: no zone is applied. */
export function watermark(ms) {
  if (isDate(ms)) return new Date(ms).toISOString().slice(0, -5).replace('T', ' ');
  return ms > 0 ? 'end of input' : DASH;
}

/** How far a watermark is behind the clock. */
export const lag = (ms, now) => (isDate(ms) ? span(Math.max(0, now - ms)) : DASH);
