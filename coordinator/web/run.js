// Running a script: typed or dropped in, explained as a graph while it is written, then submitted.

import {changing, h, redraw} from './dom.js';
import {bytes, plural, sentence} from './format.js';
import {Graph} from './graph.js';
import {cancel} from './job.js';
import {jobTable, readJobs} from './jobs.js';
import {Table, card, empty, hasEnded, notice, problemsOf} from './parts.js';
import {Query} from './query.js';
import {request} from './rest.js';
import {scriptLines, showLine} from './script.js';

const EXPLAIN_PAUSE_MS = 500;
/** The most that REST takes. */
const FILE_BYTES_MAX = 1 << 20;
/** Where the tab keeps the editor's text, so that it survives a reload. */
const DRAFT = 'holdfast-draft';
const TEXT = {'Content-Type': 'text/plain; charset=utf-8'};

const EXAMPLE = `CREATE TABLE orders (
  shop  INT,
  cents INT,
  ts    TIMESTAMP(3),
  WATERMARK FOR ts AS ts
) WITH (
  'connector' = 'datagen',
  'rows-per-second' = '1000',
  'fields.shop.min' = '1',
  'fields.shop.max' = '5'
);

SELECT window_start, shop, COUNT(*) AS orders
FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '2' SECOND))
GROUP BY window_start, window_end, shop;
`;

const randomKey = () => crypto.getRandomValues(new Uint32Array(4)).join('-');

/** As the command line reads a script. A guess at another encoding would change the texts in it unnoticed. */
async function readScript(file) {
  if (file.size > FILE_BYTES_MAX) throw new Error(`the file ${file.name} has ${bytes(file.size)}; a script has at most ${bytes(FILE_BYTES_MAX)}`);
  const content = new Uint8Array(await file.arrayBuffer());
  const encoding = {'255,254': 'utf-16le', '254,255': 'utf-16be'}[content.slice(0, 2)] ?? 'utf-8';
  try {
    return new TextDecoder(encoding, {fatal: true}).decode(content);
  } catch {
    throw new Error(`the file ${file.name} is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8`);
  }
}

/** A function that draws a text or a table. */
function output({title = 'Result', text, columns, rows}) {
  const table = columns && new Table(title, columns.map((name, at) => ({title: name, cell: row => row[at]})));
  return () => card(title, table && plural(rows.length, 'row'), table ? table.render(rows) : h('pre', text));
}

/** What the command line prints of a script besides its results. */
const warningsOf = ({warnings = [], without_effect: ignored}) => [...warnings, ...(ignored ? [`no effect in Holdfast: ${ignored.join(', ')}`] : [])];

function keepDraft(text) {
  try {
    sessionStorage.setItem(DRAFT, text);
  } catch {
    // The text exceeds the browser's quota. An older one must not come back in its place.
    sessionStorage.removeItem(DRAFT);
  }
}

export class RunView {
  title = 'Run SQL';
  text = '';
  /** What the script's jobs would be, each with its graph. */
  explained = [];
  /** The warnings of the text in the editor. */
  draftWarnings = [];
  queries = [];
  /** Of the last run: its warnings, the ids of its INSERT jobs, and its changes of catalogs and other results. */
  lastRun = {warnings: [], inserts: [], outputs: []};
  /** Those jobs as the list of jobs has them. */
  inserts = [];

  constructor(shared) {
    Object.assign(this, {shared, jobTable: jobTable(shared, 10)});
  }

  async load() {
    if (!this.key) this.edit(sessionStorage.getItem(DRAFT) ?? '');
    if (this.lastRun.inserts.length) this.inserts = (await readJobs()).filter(job => this.lastRun.inserts.includes(job.jid));
  }

  edit(text) {
    // One key for one text: a second click after an unanswered one starts no second job.
    Object.assign(this, {text: text.replace(/\r\n?/g, '\n'), key: randomKey(), isPlanned: false, error: null, executed: null});
    keepDraft(this.text);
    clearTimeout(this.timer);
    if (text.trim()) this.timer = setTimeout(() => this.explain(), EXPLAIN_PAUSE_MS);
    else Object.assign(this, {explained: [], draftWarnings: []});
    redraw();
  }

  async explain() {
    const {text} = this;
    const outcome = await request('POST', 'sql/explain', {body: text, headers: TEXT}).then(
      answer => ({isPlanned: true, draftWarnings: warningsOf(answer), explained: (answer.jobs ?? [answer]).filter(job => job.plan)
        .map(job => ({job, graph: new Graph(lines => showLine(lines[0]))}))}),
      error => ({error, draftWarnings: [], explained: []}));
    if (text !== this.text || text === this.executed) return;
    Object.assign(this, outcome);
    redraw();
  }

  async submit() {
    if (this.isSubmitting || !this.text.trim()) return;
    Object.assign(this, {isSubmitting: true, error: null});
    redraw();
    try {
      this.show(await request('POST', 'jobs', {body: this.text, headers: {...TEXT, 'Idempotency-Key': this.key}}));
    } catch (error) {
      this.fail(error);
    }
    this.isSubmitting = false;
    redraw();
  }

  /** Shows the answer to a submission. */
  show(answer) {
    const {jobs, results = [], catalog_changes: changes = []} = answer;
    this.key = randomKey();
    const isSilent = !jobs.length && !results.length && !changes.length;
    const summary = isSilent ? 'nothing has changed' : changes.join('\n');
    const outputs = [...(summary ? [{title: 'Catalog', text: summary}] : []), ...results].map(output);
    const inserts = jobs.filter(job => !job.query).map(job => job.jobid);
    const warnings = warningsOf(answer);
    Object.assign(this, {lastRun: {warnings, inserts, outputs}, inserts: []});
    // Explained again, the script would fail at what it has just created.
    if (changes.length) this.executed = this.text;
    this.queries = [...jobs.filter(job => job.query).map(job => new Query(job)), ...this.queries.filter(query => !hasEnded(query.status))];
    const isOnlyInsert = jobs.length === 1 && inserts.length === 1 && !results.length && !warnings.length;
    if (isOnlyInsert) location.hash = `#/jobs/${inserts[0]}`;
    else scrollTo(0, 0);
    // A failure shows with the next refresh.
    this.load().then(redraw, () => {});
  }

  /** The error is beside the editor, which results may have pushed out of the window. */
  fail(error) {
    this.error = error;
    redraw();
    document.querySelector('.mistake')?.scrollIntoView({block: 'center'});
  }

  async open(file) {
    if (!file) return;
    try {
      this.edit(await readScript(file));
    } catch (error) {
      this.fail(error);
    }
  }

  goToError() {
    const {line, column} = this.error;
    const editor = document.querySelector('.script textarea');
    const at = this.text.split('\n').slice(0, line - 1).reduce((sum, before) => sum + before.length + 1, column - 1);
    editor.focus({preventScroll: true});
    editor.setSelectionRange(at, at);
    showLine(line);
  }

  render() {
    const {features, problems} = this.shared;
    const {warnings, inserts, outputs} = this.lastRun;
    if (!features['web-submit-sql']) return notice('warn', 'Scripts cannot be run from this page', "The coordinator has 'web.submit.enable: false'.");
    const cancelButton = query => features['web-cancel'] && !hasEnded(query.status) &&
      h('button.danger', {onclick: () => cancel(query.jid, 'The query')}, 'Cancel');
    return [
      h('div.heading', h('h1', 'Run SQL'),
        h('button.primary', {disabled: !this.text.trim() || this.isSubmitting, title: 'Ctrl+Enter', onclick: () => this.submit()}, 'Run')),
      h('div', warnings.map(warning => notice('warn', sentence(warning)))),
      inserts.length > 0 && card('Submitted jobs', null, h('div.problems', inserts.map(jid => problemsOf(jid, problems))),
        this.inserts.length ? this.jobTable.render(this.inserts) : empty('Loading…')),
      h('div', outputs.map(render => render())),
      h('div', this.queries.map(query => query.render(cancelButton(query), problems))),
      h('div.columns.beside', this.editor(), h('div', this.plans())),
    ];
  }

  editor() {
    const marked = this.explained.flatMap(({job, graph}) => graph.lines(job.plan));
    const picker = h('input', {type: 'file', hidden: true, onchange: ({target}) => this.open(target.files[0]).then(() => (target.value = ''))});
    return card('Script',
      [
        !this.text && h('button', {onclick: () => this.edit(EXAMPLE)}, 'Example'),
        h('button', {onclick: ({target}) => target.nextSibling.click()}, 'Open a file'),
        picker,
      ],
      h('div.script.editor', {
        class: this.isDragging && 'dragging',
        ondragover: changing(event => {
          this.isDragging = event.dataTransfer.types.includes('Files');
          if (this.isDragging) event.preventDefault();
        }),
        ondragleave: changing(() => (this.isDragging = false)),
        ondrop: changing(event => {
          if (event.dataTransfer.files.length) event.preventDefault();
          this.isDragging = false;
          this.open(event.dataTransfer.files[0]);
        }),
      }, h('div.sheet',
        h('div', {'aria-hidden': 'true'}, scriptLines(this.text, marked, this.error?.line)),
        h('textarea', {
          value: this.text,
          'aria-label': 'SQL script',
          placeholder: 'Type SQL, or drop a file.',
          spellcheck: 'false',
          autocapitalize: 'off',
          wrap: 'off',
          oninput: ({target}) => this.edit(target.value),
          onkeydown: event => {
            if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) this.submit();
          },
        }))));
  }

  plans() {
    const {error, explained} = this;
    const place = error?.line && h('button', {onclick: () => this.goToError()}, `Go to line ${error.line}`);
    return [
      h('div.mistake', {role: 'status'}, error && notice('bad', sentence(error.message), place)),
      h('div', this.draftWarnings.filter(warning => !this.lastRun.warnings.includes(warning)).map(warning => notice('warn', sentence(warning)))),
      !explained.length && !error && card('Plan', null, empty('The plan shows here before anything starts.')),
      h('div', {class: !this.isPlanned && 'outdated'}, explained.map(({job, graph}) =>
        card(job.name, `${plural(job.parallelism, 'slot')} · ${job.bounded ? 'ends with its input' : 'runs until it is cancelled'}`,
          graph.render(job.plan), h('details', h('summary', 'As text'), h('pre', job.text))))),
    ];
  }
}
