// One question to the log, which takes many requests: for rows, the chart, the values of fields, and CSV.
//
// Their answers agree because:
// 1. An age such as "24h" becomes a time once.
// 2. The first page fixes the end of the log. Later requests end there, and wait until their node has all of it.
// 3. An answer for other streams than the first one is an error.
// 4. All requests share one signal, so the next question ends them all.

import { Problem, gatewayNow, get, getCounted, getCsv, streamsOf } from "./api.js";
import { resolved } from "./times.js";

/** Return the parameters in an object as pairs, without those that are null or "". A list repeats its parameter. */
function pairsOf(parameters) {
  return Object.entries(parameters)
    .flatMap(([name, values]) => [values].flat().map((value) => [name, value]))
    .filter(([, value]) => value !== null && value !== "");
}

export class Question {
  askedMs = gatewayNow();
  size = null; // of the log; null before the first page
  total = null; // of the matches, once they are counted
  streams = null; // to which the answers are limited; see streamsOf()
  #filters;

  /** Take the filters from these parts of a state. */
  constructor({ q = "", stream, system, since = "", until = "", clock = "" }, signal) {
    this.signal = signal;
    this.hasRange = Boolean(since || until);
    this.#filters = {
      q,
      stream: stream.split(/[\s,]+/),
      since: resolved(since, this.askedMs),
      until: resolved(until, this.askedMs),
      clock,
      include_system: system,
    };
  }

  /** Return the filters and these further parameters, for a request. */
  parameters(further) {
    return pairsOf({ ...this.#filters, ...further });
  }

  /** Return a page of records with their fields, by default the newest. Throws Problem, as the next three do. */
  async page(further, signal = this.signal) {
    const page = await get("v1/records", this.#pinned({ newest_first: true, with_fields: true, ...further }), signal);
    this.#checkStreams(streamsOf(page));
    this.size ??= page.size;
    return page;
  }

  /** Return a page of CSV; see getCsv(). */
  async csv(further, signal) {
    const page = await getCsv("v1/records", this.#pinned({ newest_first: true, format: "csv", ...further }), signal);
    this.#checkStreams(page.streams);
    return page;
  }

  /** Return a count of the matches. */
  async count(further, signal = this.signal) {
    const answer = await getCounted("v1/count", this.#pinned(further), signal);
    this.#checkStreams(streamsOf(answer));
    return answer;
  }

  /** Return the fields of the newest matches. */
  async fields(limit) {
    const answer = await getCounted("v1/fields", this.#pinned({ limit, before: null }), this.signal);
    return answer.fields;
  }

  /** Return a signal that ends with this question, or with the other signal. */
  signalWith(other) {
    return AbortSignal.any([this.signal, other]);
  }

  #pinned(further) {
    return this.parameters({ before: this.size, min_offset: this.size ? this.size - 1n : null, ...further });
  }

  #checkStreams(streams) {
    this.streams ??= streams;
    if (streams !== this.streams) throw new Problem(0, "the streams of the token have changed; search again");
  }
}
