// Gateway API client. All URLs are relative, so the UI also works under a reverse proxy's path prefix.
//
// In a frame, the client uses only the token from the embedding page. It stores nothing, and it sends no cookies or
// other ambient credentials, because a single sign-on proxy would replace that token with the visitor's own.

import { isFramed } from "./state.js";

const RESPONSE_TIMEOUT_MS = 25_000; // the gateway times out after 20 s
const COUNT_TIMEOUT_MS = 35_000; // the gateway allows count queries 30 s between progress reports
const IDLE_TIMEOUT_MS = 15_000; // for event streams; the gateway sends a keep-alive about once per second
// Browsers open at most six connections per host. Leave enough free for status, table and record requests.
const PARALLEL_COUNTS = 2;
const WRONG_CLOCK_MS = 5000; // tolerance for the Date header's one-second resolution and network latency
const TOKEN_KEY = `replicad token ${location.pathname}`;
const RECENT_KEY = `replicad searches ${location.pathname}`;
const VISIT_KEY = `replicad visit ${location.pathname}`;
const LINK_KEY = `replicad link ${location.pathname}`;
const MAX_RECENT = 10;
const SEARCH_KEY = "replicadSearch"; // saved by a proxy's sign-in page (docs/operate/single-sign-on.md)
// Quotes inside JSON strings are escaped, so this matches only real member names.
const COUNTS = /([{,]"(?:offset|next_offset|before_offset|begin|size|commit_size|lag|epoch)":)(\d+)/g;

let token = stored((storage) => storage.getItem(TOKEN_KEY));
let isTokenFromLink = Boolean(stored((storage) => storage.getItem(LINK_KEY)));
let proxyUser = null;
let gatewayAheadMs = 0;
let reportUnauthorized = () => {};
const runningCounts = new Set(); // pending promises

/**
 * A failed request. `status` comes from the problem details, or is 0 if the gateway did not respond.
 * For an invalid query, `position` is the 1-based error position in code points.
 * `unconfirmed` is true if a read failed only because no master confirmed it.
 */
export class Problem extends Error {
  constructor(status, message, { position, unconfirmed = false } = {}) {
    super(message);
    this.status = status;
    this.position = position;
    this.unconfirmed = unconfirmed;
  }

  /** Whether the request is invalid or forbidden, so retrying would not help. */
  get isRejection() {
    return this.status === 400 || this.status === 403;
  }
}

/** The proxy no longer accepts the session that loaded this page, or another user has signed in. */
class SessionEnded extends Problem {
  constructor() {
    super(401, "your session has ended");
  }
}

/** Access sessionStorage. If the browser blocks it, the token lasts only until the page is reloaded. */
function stored(use) {
  try {
    return isFramed ? null : use(sessionStorage);
  } catch {
    return null;
  }
}

export const currentToken = () => token;
export const usedLink = () => isTokenFromLink;
export const isWellFormedToken = (text) => /^[!-~]{1,16384}$/.test(text);

/** Call `report` whenever a request fails with status 401. */
export function onUnauthorized(report) {
  reportUnauthorized = report;
}

/** Return and forget the URL fragment that this tab had before it left for the identity provider, if any. */
export function takeSavedSearch() {
  const fragment = stored((storage) => storage.getItem(SEARCH_KEY));
  stored((storage) => storage.removeItem(SEARCH_KEY));
  return fragment;
}

/** Return this user's recent queries, newest first. Behind a proxy, the user can change without a sign-out. */
export function recentQueries() {
  const recent = stored((storage) => JSON.parse(storage.getItem(RECENT_KEY)));
  return recent?.user === proxyUser ? recent.queries : [];
}

export function rememberQuery(query) {
  if (!token && !proxyUser) return; // the response arrived after a sign-out
  const queries = [...new Set([query, ...recentQueries()])].slice(0, MAX_RECENT);
  stored((storage) => storage.setItem(RECENT_KEY, JSON.stringify({ user: proxyUser, queries })));
}

const visitIn = (storage) => `${proxyUser} ${storage.getItem(VISIT_KEY)}`;

/** Mark the current history entry as part of this user's visit. */
export function markHistoryEntry() {
  stored((storage) => {
    if (!storage.getItem(VISIT_KEY)) storage.setItem(VISIT_KEY, Math.random());
    history.replaceState({ visit: visitIn(storage) }, "");
  });
}

/** Remove the search from the current history entry if it belongs to a visit that has ended. */
export function clearEarlierVisit() {
  const visit = history.state?.visit;
  if (visit && visit !== stored(visitIn)) history.replaceState(null, "", location.pathname);
}

/** Forget the recent queries, and end the visit so that the Back button does not restore its searches. */
export function forgetQueries() {
  for (const key of [RECENT_KEY, VISIT_KEY]) stored((storage) => storage.removeItem(key));
}

// oauth2-proxy sets GAP-Auth.
const proxyUserOf = ({ headers }) => headers.get("GAP-Auth");

/** Return the user that a single sign-on proxy has signed in, or null. Such a proxy supplies the token itself. */
export async function detectProxyUser() {
  // Without a proxy, probing a path that requires a token would open the browser's password dialog.
  const options = { cache: "no-store", signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS) };
  const response = await fetch("livez", options).catch(() => null);
  proxyUser = response && proxyUserOf(response);
  if (proxyUser) setToken(null);
  return proxyUser;
}

/** Return the gateway's current Unix time in milliseconds, since the browser's clock may be wrong. */
export const gatewayNow = () => Date.now() + (Math.abs(gatewayAheadMs) > WRONG_CLOCK_MS ? gatewayAheadMs : 0);

/** Set the token for subsequent requests, or clear it with null. */
export function setToken(value, { isFromLink = false } = {}) {
  token = value;
  isTokenFromLink = isFromLink;
  for (const [key, item] of [[TOKEN_KEY, value], [LINK_KEY, isFromLink]]) {
    stored((storage) => (item ? storage.setItem(key, item) : storage.removeItem(key)));
  }
}

/** Parse a response, converting 64-bit offsets and sizes to BigInt because a Number holds only 53 bits. */
export function parse(text) {
  const exact = (_, value) => (Array.isArray(value?.$count) ? BigInt(value.$count[0]) : value);
  return JSON.parse(text.replace(COUNTS, '$1{"$$count":["$2"]}'), exact);
}

/** Fetch and parse JSON. Throws Problem. */
export const get = (path, query, signal) => getText(path, query, signal, parse);

/** Fetch the principal of the current token, or of another one without signing in with it. Throws Problem. */
export async function getPrincipal(bearer = token) {
  try {
    const response = await call("v1/principal", {}, AbortSignal.timeout(RESPONSE_TIMEOUT_MS), bearer);
    return await response.json();
  } catch (error) {
    throw problemOf(error);
  }
}

/** Fetch a field list, which has the timeout of a count. */
export const getFields = (query, signal) => queued(() => getText("v1/fields", query, signal, parse, COUNT_TIMEOUT_MS));

/** Fetch a count; see getWithProgress(). */
export const getCount = (...request) => queued(() => getWithProgress("v1/count", ...request));

/** Like get(), but wait for as long as the search advances. `onProgress` receives the fraction that is done. */
export async function getWithProgress(path, query, signal, onProgress = () => {}) {
  const end = new AbortController();
  let silence = setTimeout(() => end.abort(), COUNT_TIMEOUT_MS);
  let last = { progress: 0 };
  try {
    const batches = getLines(path, [...query, ["progress", true]], AbortSignal.any([signal, end.signal]), () => {});
    for await (const lines of batches) {
      clearTimeout(silence);
      silence = setTimeout(() => end.abort(), COUNT_TIMEOUT_MS);
      if (!lines.length || signal.aborted) continue;
      last = parse(lines.at(-1));
      if ("progress" in last) onProgress(last.progress);
    }
  } finally {
    clearTimeout(silence);
  }
  if (signal.aborted || "progress" in last) throw new Problem(0, "the response was interrupted");
  if (last.problem) throw new Problem(last.problem.status, last.problem.detail, last.problem);
  return last;
}

async function queued(request) {
  while (runningCounts.size >= PARALLEL_COUNTS) await Promise.race(runningCounts).catch(() => {});
  const count = request().finally(() => runningCounts.delete(count));
  runningCounts.add(count);
  return count;
}

/** Return the comma-separated streams that a response covers, or "" if it covers all records. */
export const streamsOf = (response) => response.explanation?.streams?.join(",") ?? "";
const streamsIn = (headers) => headers.get("Replicad-Streams") ?? "";

/** Fetch a CSV page. Return its text, its streams and the paging fields of a JSON page. Throws Problem. */
export function getCsv(path, query, signal) {
  const pageOf = (text, headers) => ({
    text,
    streams: streamsIn(headers),
    has_more: headers.has("Replicad-Next-Offset"),
    next_offset: headers.get("Replicad-Next-Offset"),
    next_cursor: headers.get("Replicad-Next-Cursor"),
  });
  return getText(path, query, signal, pageOf, COUNT_TIMEOUT_MS);
}

/** Fetch a response body and pass it through `convert`. Throws Problem. */
export async function getText(path, query, signal, convert = String, timeoutMs = RESPONSE_TIMEOUT_MS) {
  try {
    const response = await call(path, query, AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]));
    const text = await response.text();
    signal.throwIfAborted();
    return convert(text, response.headers);
  } catch (error) {
    throw problemOf(error);
  }
}

/**
 * Yield `{ texts, isStalled }` at least about once per second. Throws Problem.
 * `texts` holds the new matches as JSON strings, and `isStalled` is true while the cluster accepts no posts.
 * `onOpen` is called first, with the streams that the response covers.
 */
export async function* tail(query, signal, onOpen) {
  const end = new AbortController();
  let silence = setTimeout(() => end.abort(), RESPONSE_TIMEOUT_MS);
  try {
    for await (const lines of getLines("v1/stream", query, AbortSignal.any([signal, end.signal]), onOpen)) {
      clearTimeout(silence);
      silence = setTimeout(() => end.abort(), IDLE_TIMEOUT_MS);
      // A `problem` event closes the stream. It can be ignored because reconnecting returns the same error.
      const events = lines.filter((line) => line.startsWith('data: {"offset"'));
      yield { texts: events.map((line) => line.slice("data: ".length)), isStalled: lines.includes(":no-posts") };
    }
  } finally {
    clearTimeout(silence);
  }
}

/** Yield arrays of complete lines as a response arrives. See tail() for `onOpen`. Throws Problem. */
export async function* getLines(path, query, signal, onOpen) {
  const end = new AbortController();
  try {
    const response = await call(path, query, AbortSignal.any([signal, end.signal]));
    onOpen(streamsIn(response.headers));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      const lines = part.value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop();
      yield lines;
    }
  } catch (error) {
    throw problemOf(error);
  } finally {
    end.abort();
  }
}

/** Post a JSON object. Throws Problem. */
export async function post(path, object) {
  try {
    await call(path, {}, AbortSignal.timeout(COUNT_TIMEOUT_MS), token, JSON.stringify(object));
  } catch (error) {
    throw problemOf(error);
  }
}

async function call(path, query, signal, bearer = token, body = null) {
  if (!bearer && !proxyUser) throw new Problem(0, "you have signed out");
  const search = new URLSearchParams(query).toString();
  const response = await fetch(search ? `${path}?${search}` : path, {
    method: body ? "POST" : "GET",
    body,
    headers: { ...(bearer && { Authorization: `Bearer ${bearer}` }), ...(body && { "Content-Type": "application/json" }) },
    credentials: isFramed ? "omit" : "same-origin",
    cache: "no-store",
    redirect: "error",
    signal,
  });
  // A proxy can also recognize a user without credentials, for example by IP address.
  if (isFramed && proxyUserOf(response) !== null) throw new Problem(401, "a proxy has replaced the token");
  if (response.headers.has("Date")) gatewayAheadMs = Date.parse(response.headers.get("Date")) - Date.now();
  if (proxyUser && response.ok && proxyUserOf(response) !== proxyUser) throw new SessionEnded();
  if (response.ok) return response;
  if (response.headers.get("Content-Type")?.startsWith("application/problem+json")) {
    const problem = await response.json();
    throw new Problem(response.status, problem.detail, problem);
  }
  if (proxyUser && [401, 403].includes(response.status)) throw new SessionEnded();
  if (response.status === 414) throw new Problem(0, "the query is too long for a proxy; shorten it");
  throw new Problem(0, `a proxy responded with status ${response.status}`);
}

function problemOf(error) {
  if (error.status === 401) reportUnauthorized();
  return error instanceof Problem ? error : new Problem(0, "the gateway is not responding");
}
