// What several views are built from: cards, metrics, badges and tables.

import {changing, h} from './dom.js';
import {count, sentence} from './format.js';

const TONES = {
  good: ['RUNNING', 'COMPLETED', 'leader'],
  warn: ['RESTARTING', 'CANCELLING', 'CANCELING', 'PENDING', 'IN_PROGRESS', 'CREATED', 'SCHEDULED', 'DEPLOYING', 'INITIALIZING', 'waiting'],
  bad: ['FAILED', 'BLOCKED', 'unreachable'],
  done: ['FINISHED'],
};

export const hasEnded = state => ['FINISHED', 'CANCELED', 'FAILED'].includes(state);

const BLOCKING = ['job-blocked', 'job-out-of-memory', 'checkpoints-damaged', 'transaction-lost'];

/** A job's state, or `BLOCKED`. The REST API has only Flink's states, in which a blocked job is running or restarting. */
export const stateOf = ({jid, state}, problems) =>
  (!hasEnded(state) && problems.some(problem => problem.jid === jid && BLOCKING.includes(problem.kind)) ? 'BLOCKED' : state);

export function badge(word) {
  const tone = Object.keys(TONES).find(name => TONES[name].includes(word));
  return h('span.badge', {class: tone}, word.toLowerCase().replace('_', ' '));
}

export const card = (title, aside, ...body) =>
  h('section.card', h('header', h('h2', title), aside && h('div.aside', aside)), body);

export const empty = (...text) => h('p.empty', text);

/** A row of `[label, value, remark]`. */
export const figures = (...items) =>
  h('dl.figures', items.filter(Boolean).map(([label, value, remark]) =>
    h('div', h('dt', label), h('dd', value), remark && h('dd.remark', remark))));

export const notice = (tone, what, advice) => h('div.notice', {class: tone}, h('strong', what), advice && h('p', advice));

/** A notice for each of a job's problems. */
export const problemsOf = (jid, problems) => problems.filter(problem => problem.jid === jid)
  .map(({severity, what, advice}) => notice(severity === 'error' ? 'bad' : 'warn', sentence(what), `${sentence(advice)}.`));

/** Keys with their values. */
export const pairs = entries =>
  h('dl.pairs', entries.map(([key, value]) => h('div', h('dt', key), h('dd', String(value)))));

/** A table that is sorted by a click and shows one page at a time: long lists cost no more than short ones. */
export class Table {
  page = 0;
  /** Whether it shows the last rows while more come. */
  followsEnd = false;
  sorted = null;
  descending = false;

  /** A column is `{title, cell(row), sort(row), number}`; without `sort` it cannot be sorted by. */
  constructor(name, columns, pageRows = 25) {
    Object.assign(this, {name, columns, pageRows});
  }

  render(rows) {
    const pages = Math.max(1, Math.ceil(rows.length / this.pageRows));
    this.page = this.followsEnd ? pages - 1 : Math.min(this.page, pages - 1);
    const first = this.followsEnd ? Math.max(0, rows.length - this.pageRows) : this.page * this.pageRows;
    const shown = this.inOrder(rows).slice(first, first + this.pageRows);
    const turn = (label, disabled, page, followsEnd = false) =>
      h('button', {disabled, onclick: changing(() => Object.assign(this, {page, followsEnd}))}, label);
    return [
      h('div.scroll', {tabindex: 0, role: 'region', 'aria-label': this.name},
        h('table',
          h('thead', h('tr', this.columns.map(column => this.heading(column)))),
          h('tbody', shown.map(row =>
            h('tr', this.columns.map(column => h('td', {class: column.number && 'number'}, column.cell(row)))))))),
      pages > 1 && h('footer.pager',
        h('span', `${count(first + 1)}–${count(first + shown.length)} of ${count(rows.length)}`),
        turn('First', this.page === 0, 0), turn('Previous', this.page === 0, this.page - 1),
        turn('Next', this.page === pages - 1, this.page + 1), turn('Last', this.followsEnd, pages - 1, true)),
    ];
  }

  inOrder(rows) {
    if (!this.sorted) return rows;
    const key = row => this.sorted.sort(row) ?? -Infinity;
    const sign = this.descending ? -1 : 1;
    return [...rows].sort((a, b) => sign * ((key(a) > key(b)) - (key(a) < key(b))));
  }

  heading(column) {
    const sort = changing(() => {
      this.descending = this.sorted === column ? !this.descending : Boolean(column.number);
      this.sorted = column;
      Object.assign(this, {page: 0, followsEnd: false});
    });
    const order = this.sorted === column && (this.descending ? 'descending' : 'ascending');
    return h('th', {scope: 'col', class: column.number && 'number', 'aria-sort': order},
      column.sort ? h('button', {onclick: sort}, column.title) : column.title);
  }
}

/** A column of numbers that can be sorted by. */
export const numbers = (title, value, format = count) => ({title, number: true, sort: value, cell: row => format(value(row))});
