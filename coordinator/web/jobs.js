// The list of jobs.

import {changing, h} from './dom.js';
import {moment, plural, span} from './format.js';
import {Table, badge, card, empty, hasEnded, numbers, stateOf} from './parts.js';
import {get} from './rest.js';

export const jobTable = (shared, pageRows) => new Table('Jobs', [
  {title: 'Name', sort: job => job.name, cell: job => h('a.name', {href: `#/jobs/${job.jid}`}, job.name || job.jid)},
  {title: 'State', sort: job => stateOf(job, shared.problems), cell: job => badge(stateOf(job, shared.problems))},
  {title: 'ID', cell: job => h('code', job.jid.slice(0, 8))},
  numbers('Started', job => job['start-time'], moment),
  numbers('Duration', job => job.duration, span),
  numbers('Tasks', job => job.tasks.total),
  numbers('Restarts', job => job.restarts),
], pageRows);

/** All jobs: those that have not ended first, and the newest first among them. */
export async function readJobs() {
  const {jobs} = await get('jobs/overview');
  return jobs.sort((a, b) => hasEnded(a.state) - hasEnded(b.state) || b['start-time'] - a['start-time']);
}

export class JobsView {
  title = 'Jobs';
  filter = '';

  constructor(shared) {
    Object.assign(this, {shared, table: jobTable(shared, 25)});
  }

  async load() {
    this.jobs = await readJobs();
  }

  render() {
    const wanted = this.filter.trim().toLowerCase();
    const jobs = this.jobs.filter(job => `${job.name} ${job.jid} ${stateOf(job, this.shared.problems)}`.toLowerCase().includes(wanted));
    const oninput = changing(event => (this.filter = event.target.value));
    return [
      h('div.heading', h('h1', 'Jobs')),
      card(plural(jobs.length, 'job'),
        h('input', {type: 'search', placeholder: 'Name, ID or state', 'aria-label': 'Filter jobs', oninput}),
        jobs.length ? this.table.render(jobs) : empty(wanted ? 'No job matches.' : 'No job was submitted yet.')),
    ];
  }
}
