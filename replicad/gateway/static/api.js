// Calls of the gateway. All URLs are relative, so the page also works below a path of a reverse proxy.

const RESPONSE_TIMEOUT_MS = 25_000; // the gateway gives up after 20 s
const COUNT_TIMEOUT_MS = 35_000; // for a count, after 30 s
const IDLE_TIMEOUT_MS = 15_000; // for a tail; the gateway sends a comment about once a second
// A browser has six connections to a host. The status, the rows and a record must always find a free one.
const PARALLEL_COUNTS = 2;
const WRONG_CLOCK_MS = 5000; // the header Date has whole seconds, and takes time to arrive
const TOKEN_KEY = `replicad token ${location.pathname}`;
// In JSON text, a quote inside a string follows a backslash, so this matches only fields.
const COUNTS = /([{,]"(?:offset|next_offset|before_offset|begin|size|commit_size|lag|epoch)":)(\d+)/g;

let token = stored((storage) => storage.getItem(TOKEN_KEY));
let gatewayAheadMs = 0;
const runningCounts = new Set(); // of promises

/**
 * An error of a call. `status` is that of the gateway's problem details; 0 if the gateway did not answer.
 * For an invalid query, `position` is that of the fault, in code points from 1.
 */
export class Problem extends Error {
  constructor(status, message, position) {
    super(message);
    this.status = status;
    this.position = position;
  }

  /** Whether the request is invalid or forbidden, so that repeating it would not help. */
  get isRefusal() {
    return this.status === 400 || this.status === 403;
  }
}

/** Use the storage of this tab. A browser may forbid that; then the token lasts until the page is loaded again. */
function stored(use) {
  try {
    return use(sessionStorage);
  } catch {
    return null;
  }
}

export const hasToken = () => Boolean(token);

/** Return the time by the gateway's clock, in ms since 1970. That of the browser may be wrong. */
export const gatewayNow = () => Date.now() + (Math.abs(gatewayAheadMs) > WRONG_CLOCK_MS ? gatewayAheadMs : 0);

/** Use this token from now on; null forgets it. */
export function setToken(value) {
  token = value;
  stored((storage) => (value ? storage.setItem(TOKEN_KEY, value) : storage.removeItem(TOKEN_KEY)));
}

/** Parse a response. Offsets and sizes become BigInt: they have 64 bits, and a Number has 53. */
export function parse(text) {
  const exact = (_, value) => (Array.isArray(value?.$count) ? BigInt(value.$count[0]) : value);
  return JSON.parse(text.replace(COUNTS, '$1{"$$count":["$2"]}'), exact);
}

/** Return the JSON of a path. Throws Problem. */
export const get = (path, query, signal) => getText(path, query, signal, parse);

/** The same for counts and fields, which may take longer. Only a few run at a time. */
export async function getCounted(path, query, signal) {
  while (runningCounts.size >= PARALLEL_COUNTS) await Promise.race(runningCounts).catch(() => {});
  const count = getText(path, query, signal, parse, COUNT_TIMEOUT_MS).finally(() => runningCounts.delete(count));
  runningCounts.add(count);
  return count;
}

/** Return the streams to which an answer is limited, with commas between them; "" if it covers all records. */
export const streamsOf = (answer) => answer.explanation?.streams?.join(",") ?? "";
const streamsIn = (headers) => headers.get("Replicad-Streams") ?? "";

/** Return a page of CSV, its streams, and the offset for the next one or null. Throws Problem. */
export function getCsv(path, query, signal) {
  const pageOf = (text, headers) => ({ text, streams: streamsIn(headers), next: headers.get("Replicad-Next-Offset") });
  return getText(path, query, signal, pageOf);
}

/** Return the text of a path, after `convert`. Throws Problem. */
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
 * Yield the records of a query, as lists of JSON texts; about once a second, an empty one. Throws Problem.
 * Before that, call `onOpen` with the streams to which the records are limited.
 */
export async function* tail(query, signal, onOpen) {
  const end = new AbortController();
  let silence = setTimeout(() => end.abort(), RESPONSE_TIMEOUT_MS);
  try {
    const response = await call("v1/stream", query, AbortSignal.any([signal, end.signal]));
    onOpen(streamsIn(response.headers));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      clearTimeout(silence);
      silence = setTimeout(() => end.abort(), IDLE_TIMEOUT_MS);
      const lines = part.value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop();
      // An event named `problem` ends the tail. The next call gets the same problem as its response.
      yield lines.filter((line) => line.startsWith('data: {"offset"')).map((line) => line.slice("data: ".length));
    }
  } catch (error) {
    throw problemOf(error);
  } finally {
    clearTimeout(silence);
    end.abort();
  }
}

async function call(path, query, signal) {
  if (!token) throw new Problem(0, "you have signed out");
  const search = new URLSearchParams(query).toString();
  const response = await fetch(search ? `${path}?${search}` : path, {
    headers: { Authorization: `Bearer ${token}` },
    cache: "no-store",
    redirect: "error",
    signal,
  });
  if (response.headers.has("Date")) gatewayAheadMs = Date.parse(response.headers.get("Date")) - Date.now();
  if (response.ok) return response;
  if (response.headers.get("Content-Type")?.startsWith("application/problem+json")) {
    const { detail, position } = await response.json();
    throw new Problem(response.status, detail, position);
  }
  if (response.status === 414) throw new Problem(0, "the query is too long for a proxy; shorten it");
  throw new Problem(0, `a proxy answers with the status ${response.status}`);
}

function problemOf(error) {
  return error instanceof Problem ? error : new Problem(0, "the gateway does not answer");
}
