// One job: its graph beside its script, its failovers, operations, checkpoints, exceptions and configuration.

import {Checkpoints} from './checkpoints.js';
import {ask, h, redraw} from './dom.js';
import {bytes, compact, count, lag, moment, percent, plural, sentence, span, watermark} from './format.js';
import {Graph, shares, timeBar} from './graph.js';
import {Operations, rescale, savepoint, stop} from './operations.js';
import {Table, badge, card, empty, hasEnded, notice, numbers, pairs, problemsOf, stateOf} from './parts.js';
import {get, request} from './rest.js';
import {scriptLines, showLine} from './script.js';
import {Timeline} from './timeline.js';

const TABS = {graph: 'Graph', timeline: 'Failovers', operations: 'Operations', checkpoints: 'Checkpoints', exceptions: 'Exceptions', configuration: 'Configuration'};

/** The state of an operator, or of all operators of a subtask; null if there is none. */
function stateBytes(task, where) {
  const operators = task.isOperator ? [task] : task.chain ?? [];
  const sizes = operators.map(operator => operator[`state-${where}-bytes`]).filter(Number.isFinite);
  return sizes.length ? sizes.reduce((sum, size) => sum + size) : null;
}

/** Whether every slot has a current standby, and the largest lag. The tooltip has a line for each slot. */
function standbyFact({standbys, covered}) {
  const lags = standbys.map(standby => standby['lag-ms']).filter(Number.isFinite);
  const line = ({slot, worker, checkpoint, error}) =>
    `Slot ${slot + 1}: ${worker ? `${worker}, ${checkpoint ? `at checkpoint ${checkpoint}` : 'no checkpoint yet'}` : 'no standby'}${error ? `; ${error}` : ''}`;
  return h('li', {title: standbys.map(line).join('\n')},
    h('b', covered ? 'covered' : 'not covered'), standbys.some(standby => standby.hot) ? ' by hot standbys' : ' by standbys',
    lags.length > 0 && [', lag ', h('b', span(Math.max(...lags)))]);
}

/** Cancels a job if the user confirms it. */
export async function cancel(jid, name) {
  const confirmed = await ask({
    title: 'Cancel this job?',
    body: [h('p.name', name), h('p', 'Its tasks stop, and it cannot be resumed. What it has committed stays.')],
    confirm: 'Cancel job',
    dismiss: 'Keep it running',
    danger: true,
  });
  if (!confirmed) return;
  await request('PATCH', `jobs/${jid}?mode=cancel`).catch(error =>
    ask({title: 'Cancelling failed', body: h('p', sentence(error.message)), confirm: 'Close'}));
}

/** Accepts the loss that blocks a job if the user confirms it. */
async function acceptLoss({jid, name, standstill: {loss, error}}) {
  const confirmed = await ask({
    title: 'Accept this loss?',
    body: [h('p.name', name), h('p', sentence(error)), h('p.remark', 'The job resumes, and blocks again at any other loss.')],
    confirm: 'Accept and resume',
    dismiss: 'Keep it blocked',
    danger: true,
  });
  if (!confirmed) return;
  await request('PUT', `jobs/${jid}/accepted-losses/${loss}`).catch(error =>
    ask({title: 'The acceptance was rejected', body: h('p', sentence(error.message)), confirm: 'Close'}));
}

export class JobView {
  /** The last answers that only one tab needs. */
  answers = {};
  checkpoints = new Checkpoints();
  operations = new Operations();
  timeline = new Timeline(false);

  graph = new Graph(lines => {
    showLine(lines[0]);
    // A failure shows with the next refresh.
    this.loadSubtasks().then(redraw, () => {});
  });

  subtasks = new Table('Subtasks', [
    {title: 'Subtask', sort: task => task.subtask, cell: task => task.subtask + 1},
    {title: 'State', sort: task => task.status, cell: task => badge(task.status)},
    {title: 'Worker', sort: task => task['taskmanager-id'], cell: task => task['taskmanager-id']},
    numbers('Rows in', task => task['read-records']),
    numbers('Rows out', task => task['write-records']),
    numbers('In/s', task => task.rates?.['read-records'], compact),
    numbers('Out/s', task => task.rates?.['write-records'], compact),
    {title: 'Time', cell: timeBar},
    numbers('Busy', task => shares(task).busy, percent),
    numbers('Backpressured', task => shares(task).blocked, percent),
    numbers('State', task => stateBytes(task, 'memory'), bytes),
    numbers('On disk', task => stateBytes(task, 'disk') || null, bytes),
    numbers('Watermark', task => task['current-watermark'], watermark),
    numbers('Lag', task => task['current-watermark'], ms => lag(this.job.vertices.some(vertex => vertex['watermark-lag'] !== null) ? ms : null, this.job.now)),
  ], 16);

  constructor(shared, jid) {
    this.shared = shared;
    this.path = `jobs/${encodeURIComponent(jid)}`;
  }

  get title() {
    return this.job.name;
  }

  go([tab]) {
    this.tab = Object.hasOwn(TABS, tab) ? tab : 'graph';
  }

  async load() {
    const {path, answers} = this;
    this.job = await get(`${path}?subtasks=false`);
    await {
      graph: () => this.loadSubtasks(),
      timeline: async () => (answers.timeline = await get(`${path}/timeline`)),
      operations: async () => (answers.operations = await get(`${path}/operations`)),
      checkpoints: () => this.checkpoints.load(path),
      exceptions: async () => (answers.exceptions = await get(`${path}/exceptions`)),
      configuration: async () => (answers.configuration = await Promise.all([get(`${path}/config`), get(`${path}/checkpoints/config`)])),
    }[this.tab]();
  }

  async loadSubtasks() {
    // An update may have removed the vertex that was chosen.
    const chosen = () => (this.job.vertices.find(one => one.id === this.graph.chosen?.vertex) ?? this.job.vertices[0])?.id;
    const vertex = chosen() && (await get(`${this.path}/vertices/${chosen()}`));
    if (vertex?.id === chosen()) this.answers.vertex = vertex;
  }

  render() {
    const {job, tab, answers} = this;
    const {features} = this.shared;
    const isLive = !hasEnded(job.state) && job.state !== 'CANCELLING';
    const problems = this.shared.problems.filter(problem => problem.jid === job.jid);
    // The counts come from the job's tasks, so there are none between two attempts.
    const rows = field => count(job.state === 'RESTARTING' && !job['records-in'] ? null : job[field]);
    const waiting = empty('Loading…');
    return [
      h('div.heading', h('h1', job.name), badge(stateOf(job, problems)),
        isLive && h('div.buttons',
          features['web-submit-sql'] && job.standstill?.loss && h('button.danger', {onclick: () => acceptLoss(job)}, 'Accept loss'),
          h('button', {onclick: () => savepoint(job)}, 'Savepoint'),
          features['web-rescale'] && h('button', {onclick: () => rescale(job)}, 'Rescale'),
          features['web-cancel'] && h('button', {onclick: () => stop(job)}, 'Stop'),
          features['web-cancel'] && h('button.danger', {onclick: () => cancel(job.jid, job.name)}, 'Cancel'))),
      h('ul.facts',
        h('li', h('code', job.jid)),
        h('li', 'started ', h('b', moment(job['start-time']))),
        h('li', hasEnded(job.state) ? 'took ' : 'up for ', h('b', span(job.duration))),
        h('li', h('b', rows('records-in')), ' rows in'),
        h('li', h('b', rows('records-out')), ' out'),
        h('li', h('b', count(job.restarts)), job.restarts === 1 ? ' restart' : ' restarts'),
        job.standbys?.length > 0 && standbyFact(job)),
      h('div.problems',
        problemsOf(job.jid, problems),
        (job.warnings ?? []).filter(({kind}) => !problems.some(problem => problem.kind === kind))
          .map(({what, advice}) => notice('warn', sentence(what), `${sentence(advice)}.`)),
        job.notes.map(note => notice('warn', `${count(note.count)} ${note.what}`, note.first || note.advice))),
      h('nav.tabs', {'aria-label': 'Job'}, Object.entries(TABS).map(([name, label]) =>
        h('a', {href: `#/jobs/${job.jid}/${name}`, 'aria-current': name === tab && 'page'}, label))),
      h('div', {key: tab}, {
        graph: () => this.renderGraph(),
        timeline: () => (answers.timeline ? this.timeline.render(answers.timeline, job['start-time'], job['start-time'] + job.duration) : waiting),
        operations: () => (answers.operations ? this.operations.render(answers.operations) : waiting),
        checkpoints: () => this.checkpoints.render(job),
        exceptions: () => (answers.exceptions ? exceptions(answers.exceptions.exceptionHistory) : waiting),
        configuration: () => (answers.configuration ? configuration(job, ...answers.configuration) : waiting),
      }[tab]()),
    ];
  }

  renderGraph() {
    const {job, graph, answers: {vertex}} = this;
    const vertices = new Map(job.vertices.map(one => [one.id, one]));
    const tasks = job.vertices.reduce((sum, one) => sum + one.parallelism, 0);
    return [
      h('div.columns.beside.graph-first',
        card('Graph', plural(tasks, 'task'),
          vertices.size ? graph.render(job.plan, vertices) : empty('This coordinator cannot plan the script; see its log for the cause.')),
        card('SQL', 'select an operator to highlight its lines',
          h('div.script', {tabindex: 0, role: 'region', 'aria-label': 'SQL'}, scriptLines(job.sql.trimEnd(), graph.lines(job.plan))))),
      vertex && this.renderSubtasks(vertex, [...vertices.keys()].indexOf(vertex.id)),
    ];
  }

  /** With the metrics of the chosen operator, or else of the whole vertex. */
  renderSubtasks(vertex, number) {
    const index = this.graph.chosen?.vertex === vertex.id ? this.graph.chosen.index : -1;
    const name = vertex.chain?.[index]?.name;
    const rows = name ? vertex.subtasks.map(task => ({...task, ...task.chain[index], isOperator: true})) : vertex.subtasks;
    // Without this remark, fewer rows in than the input has rows out look like a loss.
    const aggregates = index <= 0 && ['WindowAggregate', 'GroupAggregate'].includes(vertex.chain?.[0]?.name);
    const remark = aggregates ? ' · rows in can be partial aggregates, each of many rows' : '';
    const period = this.job.attempt > 1 ? ` · rows of attempt ${this.job.attempt}` : '';
    return card(`Subtasks of vertex ${number}`, (name ? `only ${name}` : vertex.name) + period + remark, this.subtasks.render(rows));
  }
}

/** Exceptions with the same text are shown once, with their number. */
function exceptions({entries, truncated}) {
  const groups = new Map();
  for (const entry of entries) groups.set(entry.stacktrace, [...(groups.get(entry.stacktrace) ?? []), entry]);
  const item = same => {
    const [newest, oldest] = [same[0], same.at(-1)];
    const repeats = same.length > 1 && `${count(same.length)} times since ${moment(oldest.timestamp)}`;
    return h('li',
      h('div.remark', [moment(newest.timestamp), `attempt ${newest.attempt}`, newest.taskName, newest.taskManagerId, repeats].filter(Boolean).join(' · ')),
      h('pre', newest.stacktrace));
  };
  return card('Exceptions', truncated ? 'newest first; older ones were discarded' : 'newest first',
    entries.length ? h('ol.exceptions', [...groups.values()].map(item)) : empty('No exceptions.'));
}

function configuration(job, {'execution-config': execution}, checkpoints) {
  const settings = Object.entries(execution['user-config']);
  return h('div.columns',
    card('Settings', 'those that are not defaults', settings.length ? pairs(settings) : empty('All settings are defaults.')),
    card('Effective configuration', null, pairs([
      ['Parallelism', `${job.parallelism}, at most ${job.maxParallelism}`],
      ['Restart strategy', execution['restart-strategy']],
      ['State backend', checkpoints.state_backend],
      ['Checkpoint mode', checkpoints.mode.replaceAll('_', ' ')],
      ['Checkpoint interval', checkpoints.interval ? span(checkpoints.interval) : 'none'],
      ['Checkpoint timeout', span(checkpoints.timeout)],
      ['Pause between checkpoints', span(checkpoints.min_pause)],
      ['Checkpoints retained', checkpoints.num_retained],
      ['Tolerable failed checkpoints', checkpoints.tolerable_failed_checkpoints >= 2 ** 31 - 1 ? 'any' : count(checkpoints.tolerable_failed_checkpoints)],
    ])));
}
