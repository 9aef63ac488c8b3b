// The shell: chooses the view by the address, refreshes it every second, and draws the bar above it.
//
// A view has a `title`, `load()` to read what it shows, `render()`, and may have `go(parts)` for the rest of the address.

import {ClusterView} from './cluster.js';
import {changing, draw, h} from './dom.js';
import {sentence} from './format.js';
import {JobView} from './job.js';
import {JobsView} from './jobs.js';
import {LogView} from './log.js';
import {empty, notice} from './parts.js';
import {get, hasMoved, logOut, login, readCluster, readConfig} from './rest.js';
import {RunView} from './run.js';
import {TimelineView} from './timeline.js';

const REFRESH_MS = 1000;
const THEME = 'holdfast-theme';
const root = document.documentElement;
const [bar, banner, page] = ['bar', 'banner', 'page'].map(id => document.getElementById(id));

/** What every view may read. */
const shared = {cluster: null, problems: [], features: {}};
// One for the page's life: a script and the rows of its query survive a switch to another view.
const run = new RunView(shared);
let shown = {};
let timer;

function viewOf(section, id) {
  if (section === 'jobs') return id ? new JobView(shared, id) : new JobsView(shared);
  if (section === 'timeline') return new TimelineView();
  if (section === 'log') return new LogView(id);
  return section === 'run' ? run : new ClusterView(shared);
}

function navigate() {
  const [section = '', id, ...rest] = location.hash.replace(/^#\/?/, '').split('/');
  const key = `${section}/${id}`;
  if (shown.key !== key) {
    const isFirst = !shown.key;
    shown = {key, section, view: viewOf(section, id), loaded: false, error: null};
    scrollTo(0, 0);
    if (!isFirst) page.focus({preventScroll: true});
  }
  shown.view.go?.(rest);
  render();
  refresh();
}

async function refresh() {
  clearTimeout(timer);
  const asked = shown;
  try {
    const before = shared.cluster?.answered_by;
    shared.cluster = await readCluster();
    if (before !== shared.cluster.answered_by || !shared.features.known) {
      shared.features = {...(await readConfig()).features, known: true};
    }
    [{problems: shared.problems}] = await Promise.all([get('problems'), asked.view.load()]);
    Object.assign(asked, {loaded: true, error: null});
  } catch (error) {
    asked.error = error;
  }
  if (asked !== shown) return;
  clearTimeout(timer);
  if (!document.hidden) timer = setTimeout(refresh, REFRESH_MS);
  render();
}

function render() {
  const {view, loaded, error} = shown;
  document.title = loaded ? `${view.title} · Holdfast` : 'Holdfast';
  draw(bar, h('a.brand', {href: '#/'}, h('img', {src: icon, alt: ''}), h('span', 'Holdfast')), sections(), connection(), account(), themeButton());
  draw(banner, connectionBanner());
  page.classList.toggle('outdated', loaded && Boolean(error));
  draw(page, h('div', {key: shown.key}, loaded ? view.render() : !error && empty('Loading…')));
}

function sections() {
  const links = [['', 'Cluster'], ['jobs', 'Jobs'], ['timeline', 'Failovers']];
  if (shared.features['web-submit-sql']) links.push(['run', 'Run SQL']);
  return h('nav', {'aria-label': 'Sections'}, links.map(([section, label]) =>
    h('a', {href: `#/${section}`, 'aria-current': shown.section === section && 'page'}, label)));
}

function connection() {
  const {cluster} = shared;
  if (shown.error && !shown.error.status) return h('span.connection.bad', 'No connection');
  if (!cluster) return h('span.connection');
  if (cluster.leader === null) return h('span.connection.bad', 'No leader');
  const title = hasMoved() && 'The coordinator that served this page stopped responding. Another one has taken over.';
  return h('span.connection.good', {title}, `Coordinator ${cluster.leader} leads`);
}

function account() {
  const logIn = () => {
    login.isDeclined = false;
    refresh();
  };
  if (login.isDeclined) return h('span.account', h('button', {onclick: logIn}, 'Log in'));
  return login.holder && h('span.account',
    h('span.badge', {title: `Token: ${login.holder.name}`}, login.holder.role), h('button', {onclick: logOut}, 'Log out'));
}

function connectionBanner() {
  const {error, loaded} = shown;
  if (error) return notice('bad', sentence(error.message), loaded && 'Showing the last known state. The page keeps retrying.');
  const isExplained = shown.view instanceof ClusterView;
  return shared.cluster?.leader === null && !isExplained &&
    notice('warn', 'No coordinator is the leader', "Showing one coordinator's last known state. Running jobs continue.");
}

function themeButton() {
  const isDark = root.dataset.theme === 'dark';
  const toggle = changing(() => localStorage.setItem(THEME, (root.dataset.theme = isDark ? 'light' : 'dark')));
  return h('button.theme', {onclick: toggle, 'aria-label': isDark ? 'Light theme' : 'Dark theme'},
    h('svg', {viewBox: '0 0 16 16', 'aria-hidden': 'true'},
      h('circle', {cx: 8, cy: 8, r: 6.5}), h('path', {d: 'M8 1.5a6.5 6.5 0 0 1 0 13z'})));
}

const icon = document.querySelector('link[rel=icon]').href;
const prefersDark = matchMedia('(prefers-color-scheme: dark)');
function chooseTheme() {
  root.dataset.theme = localStorage.getItem(THEME) ?? (prefersDark.matches ? 'dark' : 'light');
}

chooseTheme();
prefersDark.addEventListener('change', changing(chooseTheme));
addEventListener('redraw', render);
addEventListener('resize', render);
addEventListener('hashchange', navigate);
document.addEventListener('visibilitychange', () => document.hidden || refresh());
navigate();
