// The REST API: which coordinator is asked, with which token, and what happens when it does not answer.

import {ask, h} from './dom.js';
import {sentence} from './format.js';

const READ_DEADLINE_MS = 5000;
const WRITE_DEADLINE_MS = 20_000;
const PROBE_DEADLINE_MS = 1500;
const TOKEN = 'holdfast-token';
const INVALID_TOKEN = 'Invalid token.';

/** The address that the page came from. It may be a proxy or a service in front of all coordinators. */
const home = new URL('.', location.href).href;
let base = home;
let cluster = null;
let moving = null;
let asking = null;

/** `holder` has the `name` and `role` of the token. Once the user has declined to log in, no refresh asks again. */
export const login = {holder: null, isDeclined: false};

/** An error response. `line` and `column` point into a script. */
export class Refusal extends Error {
  constructor(status, body) {
    super(body?.errors?.join('; ') ?? `the coordinator responded with status ${status}`);
    Object.assign(this, {status, line: body?.line, column: body?.column});
  }
}

/** Whether the page has left the address that it came from. */
export const hasMoved = () => base !== home;

/** Reads `/cluster`, and remembers whom else to ask. */
export async function readCluster() {
  cluster = await request('GET', 'cluster');
  return cluster;
}

/** Reads `/config`, with this tab's token or with a candidate for it. */
export async function readConfig(candidate) {
  const config = await request('GET', 'config', {candidate});
  login.holder = config.login;
  return config;
}

/** Reads from the leader; while there is none, what the asked coordinator has. */
export async function get(path) {
  if (cluster?.leader !== null) {
    try {
      return await request('GET', path);
    } catch (error) {
      if (error.status !== 503) throw error;
      // A follower names a dead leader for a while.
      cluster.leader = null;
    }
  }
  return request('GET', `${path}${path.includes('?') ? '&' : '?'}stale=true`);
}

/** Sends a request. It may be sent twice, so a submission needs an `Idempotency-Key`. */
export async function request(method, path, {body, headers, candidate} = {}) {
  for (let moves = 0; ; ) {
    const [asked, token] = [base, candidate ?? sessionStorage.getItem(TOKEN)];
    let answer, text;
    try {
      answer = await fetch(`${asked}v1/${path}`, {
        method,
        body,
        headers: {...headers, ...(token && {Authorization: `Bearer ${token}`})},
        cache: 'no-store',
        credentials: 'include',
        signal: AbortSignal.timeout(method === 'GET' ? READ_DEADLINE_MS : WRITE_DEADLINE_MS),
      });
      text = await answer.text();
    } catch {
      if (moves++ < 2 && (await leave(asked))) continue;
      throw new Error('no coordinator is responding');
    }
    if (answer.status !== 401) login.isDeclined = false;
    else if (!candidate && !login.isDeclined) {
      if (await logIn(token, token && INVALID_TOKEN)) continue;
      login.isDeclined = true;
    }
    const json = answer.headers.get('Content-Type')?.includes('json') ? JSON.parse(text) : text;
    if (answer.ok) return json;
    const isReadOnly = answer.status === 403 && answer.headers.has('WWW-Authenticate') && !candidate && path !== 'sql/explain';
    if (isReadOnly && (await logIn(token, 'This token is read-only. Enter an admin token.'))) continue;
    throw new Refusal(answer.status, json);
  }
}

/** Goes on with another coordinator. False if none answers. */
async function leave(failed) {
  if (base !== failed) return true;
  const members = (cluster?.coordinators ?? []).filter(member => member.rest);
  const candidates = new Set([home, ...members.map(member => `${location.protocol}//${member.rest}/`)]);
  moving ??= Promise.any([...candidates].map(probe))
    .then(found => Boolean((base = found)), () => false)
    .finally(() => (moving = null));
  return moving;
}

// A member's address may lead somewhere else from the reader's machine. The token goes only to the same cluster.
async function probe(candidate) {
  const signal = AbortSignal.timeout(PROBE_DEADLINE_MS);
  const answer = await fetch(`${candidate}v1/health`, {cache: 'no-store', credentials: 'include', signal});
  const health = await answer.json();
  if (candidate !== home && health.cluster_id !== cluster.cluster_id) throw new Error('another cluster');
  return candidate;
}

/** Asks for a token, once for all requests that wait for it. False if none is given. */
async function logIn(refused, reason) {
  if (sessionStorage.getItem(TOKEN) !== refused) return true;
  asking ??= askForToken(reason).finally(() => (asking = null));
  return asking;
}

/** A token replaces the one before only after the cluster has accepted it. */
async function askForToken(reason) {
  const form = await ask({
    title: 'This cluster needs a token',
    body: [
      h('p', reason || "Ask the cluster's operator for one. This tab keeps the token until it is closed."),
      h('input', {name: 'token', type: 'password', 'aria-label': 'Token', required: true, pattern: '\\s*[!-~]+\\s*'}),
    ],
    confirm: 'Log in',
    dismiss: reason && 'Not now',
  });
  if (!form) return false;
  const candidate = form.get('token').trim();
  try {
    await readConfig(candidate);
  } catch (error) {
    return askForToken(error.status === 401 ? INVALID_TOKEN : `${sentence(error.message)}.`);
  }
  sessionStorage.setItem(TOKEN, candidate);
  return true;
}

/** Forgets the token, and all that the tab has read or kept with it. */
export function logOut() {
  sessionStorage.clear();
  location.reload();
}
