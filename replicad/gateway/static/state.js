// The UI is rendered from a single state object, which is stored only in the URL.
//
// Controls never modify views directly. They call goTo(), and each view updates itself from the new state, so links and
// the Back button need no special handling. The state lives in the URL fragment, which browsers do not send to servers,
// and never includes the token; see links.js. It is untrusted because anyone can craft a link.

import { typedQuery } from "./query-box.js";

export const isFramed = self !== top;
export const MAX_COLUMNS = 32;
const MAX_OPEN_FIELDS = 8; // each open field adds a count query to every search
const OFFSET = /^(?:0|[1-9]\d{0,18})$/;

/** Parse the state from the URL. Missing values default to "", false or an empty array. */
export function currentState() {
  const given = new URLSearchParams(location.hash.slice(1));
  const text = (name) => given.get(name) ?? "";
  const valid = (name, pattern) => (pattern.test(text(name)) ? text(name) : "");
  const list = (name) => [...new Set(given.getAll(name))].filter(Boolean);
  return {
    tab: valid("tab", /^(?:cluster|alerts)$/),
    q: text("q"),
    stream: list("stream").join(" "),
    system: text("system") === "true", // include system records
    since: text("since"), // an age or a timestamp, in UTC by default
    until: text("until"),
    clock: valid("clock", /^(?:arrival|event)$/),
    order: valid("order", /^arrival$/), // see orderOf()
    oldest: text("oldest") === "true",
    zone: valid("zone", /^local$/),
    column: list("column").slice(0, MAX_COLUMNS), // chosen automatically if empty
    by: list("by").slice(-MAX_OPEN_FIELDS), // the fields whose values are shown
    rare: list("rare"), // the subset of `by` that shows the rarest values
    measure: list("measure"), // for fields in `by`: "FIELD:distinct:OTHER" or "FIELD:sum:OTHER", with FIELD URL-encoded
    split: text("split"), // the field by which the chart is split
    live: text("live") === "true", // ignores `since` and `until`
    stale: text("stale") === "true", // read without a master's confirmation
    undecided: text("undecided") === "true", // include undecided records
    around: valid("around", OFFSET), // show the records around this offset instead of search results
    record: valid("record", OFFSET), // the record that is open
    // Arrival times of those two records. An offset alone is not a permanent reference, since it can be reused after a
    // restore.
    around_time: text("around_time"),
    record_time: text("record_time"),
  };
}

/** Return the order of the rows. Except in live mode, they are sorted by the clock that is shown, or else by arrival. */
export function orderOf({ order, oldest, clock, live, around }) {
  const isSortable = !live && !around;
  const byEvent = !live && order !== "arrival" && clock === "event";
  return { isSortable, byEvent, oldestFirst: isSortable && oldest };
}

/** Return the URL for a full or partial state. */
export function urlOf(state) {
  const pairs = Object.entries(state).flatMap(([name, values]) => [values].flat().map((value) => [name, value]));
  const url = new URL(location.href);
  url.hash = new URLSearchParams(pairs.filter(([, value]) => value));
  return url.href;
}

/** Update the state. `replace` overwrites the history entry, and `isNewSearch` reruns even an unchanged search. */
export function goTo(changes, { replace = false, isNewSearch = false } = {}) {
  const kept = currentState();
  if ("around" in changes) kept.around_time = "";
  if ("record" in changes) kept.record_time = "";
  const url = urlOf({ ...kept, ...changes });
  // A frame shares its history with the embedding page, where the next user could go back to this search.
  if (replace || isFramed || url === location.href) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  dispatchEvent(new CustomEvent("hashchange", { detail: { isNewSearch } }));
}

/** Add the open record's arrival time to the URL without notifying the views. */
export function saveRecordTime({ offset, time }) {
  const state = currentState();
  if (state.record !== String(offset) || state.record_time) return;
  history.replaceState(history.state, "", urlOf({ ...state, record_time: time }));
}

/** Update the search parameters and run the search, by default with the query as it is typed. */
export function searchFor(changes) {
  const live = currentState().live && !changes.since && !changes.until;
  goTo({ q: typedQuery(), record: "", around: "", undecided: false, live, ...changes }, { isNewSearch: true });
}

/** Call `show(state, isNewSearch)` immediately and on every state change. */
export function followState(show) {
  addEventListener("hashchange", (event) => show(currentState(), Boolean(event.detail?.isNewSearch)));
  show(currentState(), false);
}

/** Return a copy of the list with the item removed if present, or appended otherwise. */
export const toggled = (list, item) => (list.includes(item) ? list.filter((other) => other !== item) : [...list, item]);
