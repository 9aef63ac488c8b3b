// A job's savepoints, updates and rescales: the dialogs that ask for them, their list, and the report of an update.

import {ask, changing, h} from './dom.js';
import {DASH, bytes, moment, sentence, span} from './format.js';
import {Table, badge, card, empty, notice, numbers, pairs} from './parts.js';
import {request} from './rest.js';

const OUTCOMES = {kept: 'kept', filled: 'filled', starts_empty: 'starts empty', dropped: 'dropped'};

/** With an id of its own the request may be repeated at another coordinator. The list then shows its outcome. */
async function start(jid, route, fields, title) {
  const triggerId = [...crypto.getRandomValues(new Uint8Array(16))].map(byte => byte.toString(16).padStart(2, '0')).join('');
  try {
    await request('POST', `jobs/${jid}/${route}`, {body: JSON.stringify({...fields, triggerId}), headers: {'Content-Type': 'application/json'}});
    location.hash = `#/jobs/${jid}/operations`;
  } catch (error) {
    await ask({title, body: h('p', sentence(error.message)), confirm: 'Close'});
  }
}

const directoryField = () =>
  h('label.field', 'Directory', h('input', {name: 'directory', placeholder: 'execution.checkpointing.savepoint-dir', spellcheck: 'false'}));
const directoryOf = form => form.get('directory').trim() || undefined;

/** Takes a savepoint if the user confirms it. */
export async function savepoint(job) {
  const form = await ask({
    title: 'Take a savepoint',
    body: [h('p.name', job.name), directoryField()],
    confirm: 'Take savepoint',
    dismiss: 'Not now',
  });
  if (form) await start(job.jid, 'savepoints', {'target-directory': directoryOf(form)}, 'The savepoint was rejected');
}

/** Stops a job with a savepoint if the user confirms it. */
export async function stop(job) {
  const form = await ask({
    title: 'Stop this job',
    body: [h('p.name', job.name), h('p', 'It commits its output, and ends with a savepoint from which it can be resumed.'), directoryField()],
    confirm: 'Stop job',
    dismiss: 'Keep it running',
  });
  if (form) await start(job.jid, 'stop', {targetDirectory: directoryOf(form)}, 'The stop was rejected');
}

/** Changes the parallelism if the user confirms it. */
export async function rescale(job) {
  const form = await ask({
    title: 'Rescale this job',
    body: [
      h('p.name', job.name),
      h('label.field', 'Parallelism',
        h('input', {name: 'parallelism', type: 'number', min: 1, max: job.maxParallelism, required: true, value: String(job.parallelism)})),
      h('p.remark', 'The job keeps its state. It needs one slot for each unit of parallelism.'),
    ],
    confirm: 'Rescale job',
    dismiss: 'Not now',
  });
  if (form) await start(job.jid, 'rescales', {parallelism: Number(form.get('parallelism'))}, 'The rescale was rejected');
}

function result(operation) {
  if (operation.failure) return sentence(operation.failure);
  if (operation.type === 'RESCALE') return `Parallelism ${operation.from_parallelism} to ${operation.to_parallelism}${operation.automatic ? ', automatic' : ''}`;
  if (operation.location) return h('code', operation.location);
  return operation.checkpoint ? `At checkpoint ${operation.checkpoint}` : DASH;
}

export class Operations {
  /** The id of the operation whose report the user has asked for. Without one the newest report shows. */
  chosen = null;

  list = new Table('Operations', [
    {title: 'Operation', cell: operation => sentence(operation.type.toLowerCase())},
    {title: 'State', cell: operation => badge(operation.status)},
    {title: 'Requested', cell: operation => moment(operation.requested_ms)},
    numbers('Duration', operation => (operation.ended_ms ? operation.ended_ms - operation.requested_ms : null), span),
    {title: 'Result', cell: operation => h('div.result', result(operation))},
    {title: 'Report', cell: operation => operation.state &&
      h('button', {disabled: operation.id === this.reported?.id, onclick: changing(() => (this.chosen = operation.id))}, 'Show')},
  ], 10);

  entries = new Table('State of the operators', [
    {title: 'Operator', cell: entry => h('div.result', entry.part ? [h('code', entry.part), h('span.remark', ` of ${entry.operator}`)] : entry.operator)},
    {title: 'Line', number: true, cell: entry => entry.lines[0] ?? DASH},
    {title: 'Size', number: true, cell: entry => bytes(entry.part ? null : entry.bytes)},
    {title: 'State', cell: entry => h('span.badge', {class: entry.is_loss ? 'bad' : entry.outcome === 'kept' ? 'good' : 'warn'}, OUTCOMES[entry.outcome] ?? entry.outcome)},
    {title: 'Note', cell: entry => h('div.result', entry.note)},
  ], 50);

  render({operations}) {
    const reports = operations.filter(operation => operation.state);
    this.reported = reports.find(operation => operation.id === this.chosen) ?? reports[0];
    return [
      card('Operations', 'newest first', operations.length ? this.list.render(operations) : empty('No savepoint, update or rescale yet.')),
      this.reported && h('div.report', this.report(this.reported)),
    ];
  }

  report({type, requested_ms: requested, state: {entries, warnings, settings}}) {
    const shown = value => value ?? 'not set';
    return [
      card(`Report of the ${type.toLowerCase()}`, moment(requested),
        warnings.map(warning => notice('warn', sentence(warning))),
        entries.length ? this.entries.render(entries) : empty('No operator has state.')),
      settings.length > 0 && card('Changed settings', null, pairs(settings.map(({key, from, to}) => [key, `${shown(from)} → ${shown(to)}`]))),
    ];
  }
}
