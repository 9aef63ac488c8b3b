// A script with line numbers, coloured words and marked lines.

import {h} from './dom.js';

const KEYWORDS = new Set(`add all and as asc begin between by case cast create cross desc descriptor distinct drop else end except
  execute exists explain false filter for from full group having if in inner insert intersect interval into is join key lateral left like
  limit metadata not null on or order outer over partition partitioned primary reset right select set statement table temporary then true
  union use values view watermark when where window with`.split(/\s+/));
const TOKEN = /(--.*|\/\*[^]*?(?:\*\/|$))|('[^']*'?)|`[^`]*`?|(\b\d[\d.]*)|([A-Za-z_]\w*)/g;
/** A longer script is not coloured: that would slow typing. */
const COLOURED_LENGTH_MAX = 50_000;

/** The tokens of each line. */
function coloured(text) {
  const lines = [[]];
  const add = (fragment, kind) => fragment.split('\n').forEach((part, at) => {
    if (at) lines.push([]);
    if (part) lines.at(-1).push(kind ? h('span', {class: kind}, part) : part);
  });
  let done = 0;
  for (const match of text.length > COLOURED_LENGTH_MAX ? [] : text.matchAll(TOKEN)) {
    const [fragment, comment, string, number, word] = match;
    const kind = (comment && 'comment') || (string && 'string') || (number && 'literal') || (KEYWORDS.has(word?.toLowerCase()) && 'keyword');
    if (!kind) continue;
    add(text.slice(done, match.index));
    add(fragment, kind);
    done = match.index + fragment.length;
  }
  add(text.slice(done));
  return lines;
}

let last = {};

/** The lines of `text`. `marked` and `wrong` count from 1. */
export function scriptLines(text, marked, wrong) {
  const marks = `${marked} ${wrong}`;
  if (last.text !== text) last = {text, lines: coloured(text.replaceAll('\r\n', '\n'))};
  if (last.marks !== marks) {
    const isMarked = new Set(marked);
    last.marks = marks;
    last.drawn = h('div.lines', last.lines.map((fragments, at) =>
      h('div.line', {class: (at + 1 === wrong && 'wrong') || (isMarked.has(at + 1) && 'marked')}, fragments)));
  }
  return last.drawn;
}

/** Scrolls the script, and not the page, to a line. */
export function showLine(number) {
  const script = document.querySelector('.script');
  const line = script?.querySelectorAll('.line')[number - 1];
  if (line) script.scrollTo({top: line.offsetTop - script.clientHeight / 3});
}
