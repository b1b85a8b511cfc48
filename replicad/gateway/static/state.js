// All that the page shows is one object, the *state*, and the URL is its only store.
//
// A control never changes the view itself: it calls goTo(), and each view follows the new state. So links and the
// browser's back button need no code of their own. The URL has the state after "#", which a browser sends to no server.
// It never has the token. Anybody can write a link, so the state is untrusted.

export const MAX_COLUMNS = 32;
const MAX_OPEN_FIELDS = 8; // each costs a count for each search
const OFFSET = /^(?:0|[1-9]\d{0,18})$/;

/** Return the state. A part that the URL does not have is "", false or an empty list. */
export function currentState() {
  const given = new URLSearchParams(location.hash.slice(1));
  const text = (name) => given.get(name) ?? "";
  const valid = (name, pattern) => (pattern.test(text(name)) ? text(name) : "");
  const list = (name) => [...new Set(given.getAll(name))].filter(Boolean);
  return {
    tab: valid("tab", /^cluster$/),
    q: text("q"),
    stream: list("stream").join(" "),
    system: text("system") === "true", // also replicad's own records
    since: text("since"), // an age, or a time; without a zone it is in UTC
    until: text("until"),
    clock: valid("clock", /^(?:arrival|event)$/),
    zone: valid("zone", /^local$/),
    column: list("column").slice(0, MAX_COLUMNS), // without any, the page chooses them
    by: list("by").slice(-MAX_OPEN_FIELDS), // the fields whose values are shown
    rare: list("rare"), // those of them whose rarest values are shown
    live: text("live") === "true" && !text("until"), // a range with an end would hide each new record
    around: valid("around", OFFSET), // the record whose neighbours are shown instead of the matches
    record: valid("record", OFFSET), // the record that is open
    // When these two arrived. An offset alone names no record for ever: after a restore, a new record can get it.
    around_time: text("around_time"),
    record_time: text("record_time"),
  };
}

/** Return the URL of a state, or of some parts of one. */
export function urlOf(state) {
  const pairs = Object.entries(state).flatMap(([name, values]) => [values].flat().map((value) => [name, value]));
  const url = new URL(location.href);
  url.hash = new URLSearchParams(pairs.filter(([, value]) => value));
  return url.href;
}

/** Change parts of the state. With `replace`, the back button skips the old one. `isNewSearch` repeats an equal one. */
export function goTo(changes, { replace = false, isNewSearch = false } = {}) {
  const kept = currentState();
  if ("around" in changes) kept.around_time = "";
  if ("record" in changes) kept.record_time = "";
  const url = urlOf({ ...kept, ...changes });
  if (replace || url === location.href) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  dispatchEvent(new CustomEvent("hashchange", { detail: { isNewSearch } }));
}

/** Add the open record's time of arrival to the URL. No view needs to follow that. */
export function noteRecordTime({ offset, time }) {
  const state = currentState();
  if (state.record !== String(offset) || state.record_time) return;
  history.replaceState(null, "", urlOf({ ...state, record_time: time }));
}

/** Change parts of the search, and show its matches. */
export function searchFor(changes) {
  const live = currentState().live && !changes.since && !changes.until;
  goTo({ record: "", around: "", live, ...changes }, { isNewSearch: true });
}

/** Call `show(state, isNewSearch)` now, and after each change. */
export function followState(show) {
  addEventListener("hashchange", (event) => show(currentState(), Boolean(event.detail?.isNewSearch)));
  show(currentState(), false);
}

/** Return a list without this item if it has it, and otherwise with it. */
export const toggled = (list, item) => (list.includes(item) ? list.filter((other) => other !== item) : [...list, item]);
