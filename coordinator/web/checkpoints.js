// A job's checkpoints: counts, duration and size over time, and their list.

import {changing, h} from './dom.js';
import {DASH, bytes, count, moment, span} from './format.js';
import {Table, badge, card, empty, figures, numbers} from './parts.js';
import {get} from './rest.js';

/** As many as a coordinator keeps. */
const KEPT = 10_000;
/** A chart has so many columns however many checkpoints there are; each shows the greatest of its stretch of time. */
const COLUMNS = 240;
const HEIGHT = 100;

const duration = checkpoint => checkpoint.end_to_end_duration;
const size = checkpoint => (checkpoint.failure_message ? null : checkpoint.state_size);

/** The next number of the form 1, 2 or 5 times a power of ten, in units of `unit`. */
function roundUp(value, unit) {
  const scale = unit ** Math.floor(Math.log(Math.max(1, value)) / Math.log(unit));
  return scale * [1, 2, 5, 10, 20, 50, 100, 200, 500, unit].find(step => step * scale >= value);
}

class Chart {
  pointed = null;

  constructor(title, value, format, unit) {
    Object.assign(this, {title, value, format, unit});
  }

  render(history) {
    const [from, until] = [history[0].trigger_timestamp, history.at(-1).trigger_timestamp];
    const slots = Math.min(COLUMNS, Math.max(history.length * 3, 60));
    const [greatest, failed] = [new Map(), new Set()];
    for (const checkpoint of history) {
      const column = Math.round(((slots - 1) * (checkpoint.trigger_timestamp - from)) / Math.max(1, until - from));
      if (checkpoint.failure_message) failed.add(column);
      else if (!greatest.has(column) || this.value(checkpoint) > this.value(greatest.get(column))) greatest.set(column, checkpoint);
    }
    const top = roundUp(Math.max(1, ...[...greatest.values()].map(this.value)), this.unit);
    const bar = (column, height) => `M${column} ${HEIGHT}v${-Math.max(height, 1)}h.85V${HEIGHT}z`;
    const barOf = ([column, checkpoint]) => bar(column, (HEIGHT * this.value(checkpoint)) / top);
    const bars = [...greatest];
    const distance = ([column]) => Math.abs(column - this.pointed * slots);
    const pointed = this.pointed !== null && bars.length > 0 && bars.reduce((a, b) => (distance(b) < distance(a) ? b : a));
    const point = changing(({clientX, currentTarget}) => {
      const {left, width} = currentTarget.getBoundingClientRect();
      this.pointed = (clientX - left) / width;
    });
    const readout = pointed && `${this.format(this.value(pointed[1]))} · checkpoint ${pointed[1].id} at ${moment(pointed[1].trigger_timestamp)}`;
    return card(this.title, readout || (failed.size > 0 && h('span.failed-key', 'failed')), h('div.chart',
      h('div.scale', [top, top / 2, 0].map(value => h('span', this.format(value)))),
      h('svg', {
        viewBox: `0 0 ${slots} ${HEIGHT}`,
        preserveAspectRatio: 'none',
        role: 'img',
        'aria-label': `${this.title} of ${count(history.length)} checkpoints over time; the table has the numbers`,
        onpointermove: point,
        onpointerleave: changing(() => (this.pointed = null)),
      },
      h('path.grid', {d: `M0 0H${slots}M0 ${HEIGHT / 2}H${slots}M0 ${HEIGHT}H${slots}`}),
      h('path.failed', {d: [...failed].map(column => bar(column, HEIGHT)).join('')}),
      h('path.bars', {d: bars.map(barOf).join('')}),
      pointed && h('path.pointed', {d: barOf(pointed)})),
      h('span'), h('div.axis', h('span', moment(from)), h('span', moment(until)))));
  }
}

export class Checkpoints {
  /** Oldest first. Only what is new is read. */
  history = [];
  charts = [new Chart('Duration', duration, span, 1000), new Chart('Size', size, bytes, 1024)];

  table = new Table('Checkpoints', [
    {title: 'ID', sort: checkpoint => checkpoint.id, cell: checkpoint => count(checkpoint.id)},
    {
      title: 'State',
      sort: checkpoint => !checkpoint.failure_message,
      cell: ({failure_message: failure}) => [badge(failure ? 'FAILED' : 'COMPLETED'), failure && h('span.reason', failure)],
    },
    numbers('Triggered', checkpoint => checkpoint.trigger_timestamp, moment),
    numbers('Duration', duration, span),
    numbers('Size', size, bytes),
  ], 15);

  async load(path) {
    const after = this.history.at(-1)?.id ?? 0;
    const [summary, {history}] = await Promise.all([get(`${path}/checkpoints`), get(`${path}/checkpoints/history?after=${after}`)]);
    // Another refresh may have been faster.
    const newest = this.history.at(-1)?.id ?? 0;
    this.history = this.history.concat(history.filter(checkpoint => checkpoint.id > newest)).slice(-KEPT);
    this.summary = summary;
  }

  render(job) {
    if (!this.summary) return empty('Loading…');
    const {counts, latest: {completed, failed, restored}} = this.summary;
    const pending = this.summary.history.find(checkpoint => checkpoint.status === 'IN_PROGRESS');
    return [
      figures(
        ['Completed', count(counts.completed),
          pending ? `one in progress: ${pending.num_acknowledged_subtasks} of ${pending.num_subtasks} tasks` : 'none in progress'],
        ['Failed', count(counts.failed), failed && `the last at ${moment(failed.failure_timestamp)}`],
        ['Latest', completed ? bytes(completed.state_size) : DASH, completed && `${span(Math.max(0, job.now - completed.latest_ack_timestamp))} ago`],
        ['Restores', count(counts.restored), restored && `the last from checkpoint ${count(restored.id)}`]),
      this.history.length > 0 && h('div.columns', this.charts.map(chart => chart.render(this.history))),
      card('History', null, this.history.length ? this.table.render([...this.history].reverse()) : empty('No checkpoint has ended yet.')),
    ];
  }
}
