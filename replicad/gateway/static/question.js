// A single search, which spans many requests: table rows, the chart, field values and downloads.
//
// The results are consistent with each other because:
// 1. Relative times such as "24h" are resolved only once.
// 2. The first page pins the log size. Later requests wait for their node to reach that size and read no further.
// 3. A response that covers different streams than the first one is an error.
// 4. All requests share one abort signal, so starting a new search cancels them all.

import { Problem, gatewayNow, get, getCount, getCsv, getFields, getLines, getWithProgress, streamsOf } from "./api.js";
import { orderOf } from "./state.js";
import { resolved } from "./times.js";

const CSV_ROWS = 1000; // per page

/** Convert an object to query parameter pairs, omitting null and "". Arrays become repeated parameters. */
function pairsOf(parameters) {
  return Object.entries(parameters)
    .flatMap(([name, values]) => [values].flat().map((value) => [name, value]))
    .filter(([, value]) => value !== null && value !== "");
}

export class Question {
  requestedMs = gatewayNow();
  size = null; // pinned log size; null before the first page
  total = null; // number of matches, once counted
  streams = null; // the streams that the responses cover; see streamsOf()
  #filters;
  #level;

  /** Build the filters from the UI state. */
  constructor(state, signal) {
    const { q = "", stream, system, since = "", until = "", clock = "" } = state;
    this.order = orderOf(state);
    this.signal = signal;
    this.#level = state.stale || state.live ? "committed" : "";
    this.hasRange = Boolean(since || until);
    this.#filters = {
      q,
      stream: stream.split(/[\s,]+/),
      since: resolved(since, this.requestedMs),
      until: resolved(until, this.requestedMs),
      clock,
      include_system: system,
      include_undecided: state.undecided || state.live || null,
    };
  }

  /** Return the query parameters for the filters, merged with `further`. */
  parameters(further) {
    return pairsOf({ ...this.#filters, ...further });
  }

  /** Return the parameters that select the page after `page` in the user's order, or the first page for null. */
  positionAfter(page) {
    const { byEvent, oldestFirst } = this.order;
    if (byEvent) return { order: "event", newest_first: !oldestFirst, cursor: page?.next_cursor ?? null };
    if (oldestFirst) return { newest_first: false, from: page?.next_offset ?? null };
    return { before: page?.next_offset ?? this.size };
  }

  /** Fetch a page of records with their fields, newest first by default. All fetch methods throw Problem. */
  async page(further, signal = this.signal, onProgress) {
    const options = { level: this.#level, newest_first: true, with_fields: true, ...further };
    // A cursor pins the log size itself, and requires the same range as the first page.
    const page = further.order
      ? await getWithProgress("v1/records", this.parameters(options), signal, onProgress)
      : await get("v1/records", this.#pinned(options), signal);
    this.#checkStreams(streamsOf(page));
    this.size ??= page.size;
    return page;
  }

  /** Return a page of CSV; see getCsv(). */
  async csv(further, signal) {
    const options = { newest_first: true, format: "csv", limit: CSV_ROWS, ...further };
    const page = await getCsv("v1/records", this.#pinned(options), signal);
    this.#checkStreams(page.streams);
    return page;
  }

  /** Yield the lines of an evidence file; see getLines(). */
  evidence(signal) {
    return getLines("v1/evidence", this.#pinned({}), signal, (streams) => this.#checkStreams(streams));
  }

  /** Return a count of the matches. */
  async count(further, signal = this.signal, onProgress) {
    const response = await getCount(this.#pinned(further), signal, onProgress);
    this.#checkStreams(streamsOf(response));
    return response;
  }

  /** Return the fields of the newest matches. */
  async fields(limit) {
    const response = await getFields(this.#pinned({ limit, before: null }), this.signal);
    return response.fields;
  }

  /** Return a signal that is aborted when either this search or `other` is. */
  signalWith(other) {
    return AbortSignal.any([this.signal, other]);
  }

  #pinned(further) {
    const pin = { before: this.size, min_offset: this.size ? this.size - 1n : null };
    return this.parameters({ level: this.#level, ...pin, ...further });
  }

  #checkStreams(streams) {
    this.streams ??= streams;
    if (streams !== this.streams) throw new Problem(0, "the token's streams have changed; search again");
  }
}
