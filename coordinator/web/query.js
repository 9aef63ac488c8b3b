// The rows of a SELECT that was started here. The page is the query's client: without it the leader cancels the query.

import {MaterializedTable, ROWS_MAX, UndoLog} from './changelog.js';
import {changing, h, redraw} from './dom.js';
import {count, plural, sentence} from './format.js';
import {Table, badge, card, empty, hasEnded, notice, problemsOf, stateOf} from './parts.js';
import {request} from './rest.js';

const CHANGES_KEPT = 1000;
const REQUEST_ROWS = 1000;
const PAGE_ROWS = 10;
/** Between two requests of a query without an end. */
const PAUSE_MS = 250;
const ALL_ROWS = 'holdfast sql prints all rows, and an INSERT writes them to a table.';

export class Query {
  result = new MaterializedTable();
  undoLog = new UndoLog();
  /** The last changes of an updating result, newest first. */
  changes = [];
  /** The rows of an append-only result, or the changes of an updating one. */
  total = 0;
  status = 'CREATED';
  isUpdating = false;
  showsChanges = false;
  /** A result that ends has more rows than the page keeps. */
  isTruncated = false;

  /** `job` is one of the `jobs` of a submission's answer. */
  constructor({jobid, limit}) {
    Object.assign(this, {jid: jobid, limit: limit ?? Infinity});
    this.follow();
  }

  async follow() {
    for (let cursor, done = false; !done; ) {
      let isBehind = false;
      try {
        const page = await request('GET', `jobs/${this.jid}/result?limit=${REQUEST_ROWS}${cursor ? `&cursor=${encodeURIComponent(cursor)}` : ''}`);
        ({cursor, done} = page);
        isBehind = page.bounded && page.rows.length > 0;
        Object.assign(this, {status: page.status, cause: page.error, error: null});
        if (!this.hasEnough()) this.take(page);
        if (this.hasEnough() && !hasEnded(this.status)) await this.stop();
      } catch (error) {
        this.error = error.message;
        // A refusal stays one; a missing leader or connection may come back.
        done = error.status < 500;
      }
      redraw();
      if (!isBehind) await new Promise(resolve => setTimeout(resolve, PAUSE_MS));
    }
  }

  hasEnough() {
    return this.wouldRepeatRows || this.isTruncated || (!this.isUpdating && this.total >= this.limit);
  }

  take(page) {
    if (!this.resultTable) this.begin(page);
    const undone = this.undoLog.rewind(page);
    this.wouldRepeatRows = !undone;
    if (!undone) return;
    this.total += this.isUpdating ? undone.length : -undone.length;
    // The first rows of a result that ends are those that its ORDER BY asks for.
    const wanted = this.isUpdating ? Infinity : Math.min(this.limit, page.bounded ? ROWS_MAX : Infinity);
    const rows = page.rows.slice(0, wanted - this.total);
    this.isTruncated = rows.length < page.rows.length && wanted < this.limit;
    this.total += rows.length;
    this.undoLog.add(page, rows);
    const changes = undone.concat(rows);
    for (const change of changes) this.result.apply(change);
    if (this.isUpdating) this.changes = changes.reverse().concat(this.changes).slice(0, CHANGES_KEPT);
  }

  begin({columns, changes, bounded}) {
    const cells = columns.map(({name}, at) => ({title: name, cell: row => row.fields[at] ?? h('span.remark', 'NULL')}));
    this.isUpdating = changes;
    this.changesTable = new Table('Changes', [{title: 'op', cell: row => h('code', row.kind)}, ...cells], PAGE_ROWS);
    this.resultTable = new Table('Rows', cells, PAGE_ROWS);
    this.resultTable.followsEnd = !bounded && !changes && this.limit === Infinity;
  }

  async stop() {
    await request('PATCH', `jobs/${this.jid}?mode=cancel`).catch(error => {
      // The job has ended meanwhile.
      if (error.status !== 409) throw error;
    });
  }

  summary(rows) {
    if (!this.isUpdating) return plural(this.total, 'row');
    if (!this.showsChanges) return `${plural(rows.length, 'row')}, updating, unsorted`;
    return `${rows.length < this.total ? `the last ${count(rows.length)} of ` : ''}${plural(this.total, 'change')}, newest first`;
  }

  notices() {
    const cause = this.cause && sentence(this.cause);
    const hasFailed = this.status === 'FAILED' || (this.status === 'CANCELED' && !this.undoLog.restarts);
    return [
      this.error && notice('bad', sentence(this.error)),
      this.wouldRepeatRows ? notice('bad', 'The query has restarted and would repeat rows. Run it again.', cause)
        : hasFailed ? cause && notice('bad', cause)
        : this.undoLog.restarts > 0 && notice('warn', 'The query has restarted from its last checkpoint', cause),
      this.isTruncated && notice('warn', `These are only the first ${count(ROWS_MAX)} rows of the result`, ALL_ROWS),
      this.result.hasDroppedRows && notice('warn', `The page keeps only the newest ${count(ROWS_MAX)} rows`, ALL_ROWS),
    ];
  }

  render(cancelButton, problems) {
    const [table, rows] = this.showsChanges ? [this.changesTable, this.changes] : [this.resultTable, this.result.rows().slice(0, this.limit)];
    const toggle = this.isUpdating &&
      h('button', {onclick: changing(() => (this.showsChanges = !this.showsChanges))}, this.showsChanges ? 'Show table' : 'Show changes');
    const state = stateOf({jid: this.jid, state: this.status}, problems);
    return card('Rows', [this.summary(rows), badge(state), h('a', {href: `#/jobs/${this.jid}`}, 'Job'), toggle, cancelButton],
      this.notices(), h('div.problems', problemsOf(this.jid, problems)),
      rows.length ? table.render(rows) : empty(hasEnded(this.status) ? 'The query returned no rows.' : 'Waiting for rows…'));
  }
}
