// The cluster: its current problems, its leader, its jobs, members and workers, and its last failovers.

import {h} from './dom.js';
import {DASH, bytes, count, moment, plural, sentence, span} from './format.js';
import {jobTable, readJobs} from './jobs.js';
import {Table, badge, card, empty, figures, hasEnded, notice, numbers, stateOf} from './parts.js';
import {get} from './rest.js';
import {eventList} from './timeline.js';
import {zookeeperCard} from './zookeeper.js';

/** More slots than this are a number, not squares. */
const SLOT_SQUARES_MAX = 16;
const PROBLEMS_SHOWN = 8;

function slots({slots: all, free_slots: free}) {
  const squares = Array.from({length: all <= SLOT_SQUARES_MAX ? all : 0}, (_, slot) => h('i', {class: slot < all - free && 'taken'}));
  return h('span.slots', h('span', {'aria-hidden': 'true'}, squares), `${count(all - free)} of ${count(all)}`);
}

const named = (name, address) => [h('div.name', name), h('div.remark', address)];

export class ClusterView {
  title = 'Cluster';

  memberTable = new Table('Coordinators', [
    {title: 'Coordinator', cell: member => named(`Coordinator ${member.id}`, member.rest || member.rpc)},
    {title: 'Role', cell: member => badge(this.roleOf(member))},
    {title: 'Log', number: true, cell: member => count(member.last_log)},
    {title: 'Applied', number: true, cell: member => count(member.applied)},
  ]);

  workerTable = new Table('Workers', [
    {
      title: 'Worker',
      sort: worker => worker.resource_id,
      cell: ({resource_id: name, data_addr: address}) => named(h('a', {href: `#/log/${encodeURIComponent(name)}`}, name), address),
    },
    {title: 'Slots used', sort: worker => worker.free_slots, cell: slots},
    numbers('Memory', worker => this.memory.get(worker.resource_id) || null, bytes),
    numbers('Last heartbeat', worker => worker.heartbeat_age_ms, ms => (ms === null ? DASH : `${span(ms)} ago`)),
  ], 10);

  constructor(shared) {
    Object.assign(this, {shared, jobTable: jobTable(shared, 8)});
  }

  async load() {
    const answers = await Promise.all([
      readJobs(), get('taskmanagers'), get('timeline?limit=3'), get('zookeeper'),
    ]);
    [this.jobs, , this.timeline, this.zookeeper] = answers;
    this.memory = new Map(answers[1].taskmanagers.map(worker => [worker.id, worker.metrics.heapUsed]));
  }

  isUnreachable(member) {
    return this.shared.problems.some(problem => problem.kind === 'coordinator-unreachable' && problem.coordinator === member.id);
  }

  roleOf(member) {
    const {leader, answered_by: asked} = this.shared.cluster;
    if (leader === null) return member.id === asked ? 'waiting' : 'unknown';
    return this.isUnreachable(member) ? 'unreachable' : member.role;
  }

  render() {
    const {cluster, features} = this.shared;
    const offer = features['web-submit-sql'] && [' ', h('a', {href: '#/run'}, 'Run a script'), '.'];
    return [
      h('div.heading', h('h1', 'Cluster'), h('span.remark', `${cluster.cluster_name} · version ${cluster.version}`)),
      this.problems(this.shared.problems),
      this.figures(cluster),
      card('Jobs', h('a', {href: '#/jobs'}, 'All jobs'),
        this.jobs.length ? this.jobTable.render(this.jobs) : empty('No job was submitted yet.', offer)),
      h('div.columns',
        card('Coordinators', h('a', {href: '#/log'}, 'Log'), this.memberTable.render(cluster.coordinators)),
        card('Workers', null, cluster.workers.length ? this.workerTable.render(cluster.workers) : empty('No worker is registered.'))),
      zookeeperCard(this.zookeeper),
      card('Last failovers', h('a', {href: '#/timeline'}, 'Timeline'), eventList(this.timeline)),
    ];
  }

  problems(problems) {
    const shown = problems.slice(0, PROBLEMS_SHOWN).map(({severity, what, advice, jid}) =>
      notice(severity === 'error' ? 'bad' : 'warn', sentence(what),
        [sentence(advice), '. ', jid && h('a', {href: `#/jobs/${jid}`}, 'Open the job')]));
    return h('div.problems', problems.length ? shown : notice('good', 'No problems'),
      problems.length > shown.length && h('p.remark', `And ${count(problems.length - shown.length)} more.`));
  }

  figures(cluster) {
    const sum = field => cluster.workers.reduce((total, worker) => total + worker[field], 0);
    const active = this.jobs.filter(job => !hasEnded(job.state));
    const running = active.filter(job => stateOf(job, this.shared.problems) === 'RUNNING').length;
    const since = this.timeline['leader-since'];
    const voters = cluster.coordinators.filter(member => member.role !== 'learner');
    const up = voters.filter(member => !this.isUnreachable(member)).length;
    const spare = up - (Math.floor(voters.length / 2) + 1);
    const leads = cluster.leader !== null;
    return figures(
      ['Leader', leads ? `Coordinator ${cluster.leader}` : 'None',
        [leads && since && `since ${moment(since)} · `, `term ${count(cluster.term)}`]],
      ['Coordinators', leads ? `${up} of ${voters.length}` : voters.length,
        leads ? `${spare > 0 ? spare : 'none'} may fail` : 'a majority is needed'],
      ['Free slots', `${count(sum('free_slots'))} of ${count(sum('slots'))}`, `on ${plural(cluster.workers.length, 'worker')}`],
      ['Running jobs', count(running), `${count(active.length - running)} waiting, ${count(this.jobs.length - active.length)} ended`],
    );
  }
}
