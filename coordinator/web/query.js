// The rows of a SELECT that was started here. The page is the query's client: without it the leader cancels the query.

import {h, redraw} from './dom.js';
import {plural, sentence} from './format.js';
import {Table, badge, card, empty, hasEnded, notice} from './parts.js';
import {request} from './rest.js';

const ROWS_KEPT = 1000;
const PAUSE_MS = 250;

export class Query {
  rows = [];
  total = 0;
  status = 'CREATED';

  /** `job` is one of the `jobs` of a submission's answer. */
  constructor({jobid, limit}) {
    Object.assign(this, {jid: jobid, limit: limit ?? Infinity});
    this.follow();
  }

  async follow() {
    for (let cursor, done = false; !done; ) {
      try {
        const page = await request('GET', `jobs/${this.jid}/result?limit=${ROWS_KEPT}${cursor ? `&cursor=${encodeURIComponent(cursor)}` : ''}`);
        ({cursor, done} = page);
        this.take(page);
        if (this.total >= this.limit && !hasEnded(this.status)) await this.stop();
      } catch (error) {
        this.error = error.message;
        // A refusal stays one; a missing leader or connection may come back.
        done = error.status < 500;
      }
      redraw();
      await new Promise(resolve => setTimeout(resolve, PAUSE_MS));
    }
  }

  take({columns, rows, status, error}) {
    const wanted = rows.slice(0, Math.max(0, this.limit - this.total));
    this.table ??= new Table('Rows', [
      {title: 'op', cell: row => h('code', row.kind)},
      ...columns.map(({name}, at) => ({title: name, cell: row => row.fields[at] ?? h('span.remark', 'NULL')})),
    ], 15);
    this.total += wanted.length;
    this.rows = wanted.reverse().concat(this.rows).slice(0, ROWS_KEPT);
    Object.assign(this, {status, error});
  }

  async stop() {
    await request('PATCH', `jobs/${this.jid}?mode=cancel`);
  }

  render(cancelButton) {
    return card('Rows', [`${plural(this.total, 'row')}, newest first`, badge(this.status), h('a', {href: `#/jobs/${this.jid}`}, 'Job'), cancelButton],
      this.error && notice('bad', sentence(this.error)),
      this.rows.length ? this.table.render(this.rows) : empty(hasEnded(this.status) ? 'The query returned no rows.' : 'Waiting for rows…'));
  }
}
