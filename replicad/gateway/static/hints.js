// A search's hints, collapsed into one line. A hint about specific records becomes a link to them, with their count.
//
// Hints can quote untrusted record content.

import { narrowed, quotedName, quotedValue } from "./query.js";
import { currentState, goTo, searchFor } from "./state.js";
import { $, countText, element, oneLine, setText } from "./text.js";
import { button, keepingFocus, shortLine } from "./widgets.js";

// These describe most syslog imports. Any other hint is a warning, including those added by later releases.
const NOTES = ["assumed_year", "repeated_messages", "undated"];

const hintsBySource = new Map();
const counts = new Map(); // by subject; null until counted
let question = null; // set once hints may be counted
let counting = Promise.resolve(); // one count at a time, so that the user's own requests need not wait
let drawn = "";

$("hints-toggle").addEventListener("click", () => {
  $("hints-toggle").ariaExpanded = $("hints").classList.toggle("is-expanded");
});

// These hints are based on the newest records only, so another page of results can refute them.
const isTentative = ({ code }) => code === "unknown_field" || code === "wrong_type";

/** Return a key that identifies a hint, ignoring details that vary between responses. */
function subjectOf(hint) {
  if (isTentative(hint)) return JSON.stringify([hint.code, hint.values.field, hint.values.type]);
  if (hint.values?.query) return hint.values.query; // the same for "erased" and "maybe_erased", for example
  return ["records_deleted", "undecided"].includes(hint.code) ? hint.code : hint.text;
}

const distinct = (hints) => [...new Map(hints.map((hint) => [subjectOf(hint), hint])).values()];

/** Return the text of a page's hint about deleted records, if any. */
export const retentionText = (page) => page.explanation?.hints.find(({ code }) => code === "records_deleted")?.text;

/** Merge the hints of two pages. A tentative hint is kept only if both pages report it. */
export function mergeHints(earlier, later) {
  const subjects = new Set(later.map(subjectOf));
  const kept = earlier.filter((hint) => !isTentative(hint) || subjects.has(subjectOf(hint)));
  return distinct([...kept, ...later.filter((hint) => !isTentative(hint))]);
}

export function clearHints() {
  hintsBySource.clear();
  counts.clear();
  question = null;
  draw();
}

/** Replace the hints from one source, such as "rows" or "chart". A hint reported by several sources is shown once. */
export function showHints(source, hints) {
  hintsBySource.set(source, hints);
  draw();
}

/** Start counting the records that this search's hints refer to. */
export function countHintedRecords(newQuestion) {
  question = newQuestion;
  draw();
}

function isWarning({ code }) {
  const { q, clock, since, until } = currentState();
  const filtersByEventTime = q.includes("@event_time") || (clock === "event" && Boolean(since || until));
  return !NOTES.includes(code) || (code !== "repeated_messages" && filtersByEventTime);
}

/** Return a description of the records that a hint refers to and the search that finds them, or null. */
function recordsOf({ code, values }) {
  const { q, clock } = currentState();
  const anyTime = clock === "event" ? { since: "", until: "" } : {}; // for records with an unreliable event time
  const matching = (condition) => ({ q: narrowed(q, condition) });
  switch (code) {
    case "undated":
      return { label: "without an event time", search: { ...matching("@undated:true"), ...anyTime } };
    case "assumed_year":
      return { label: "with an assumed year", search: { ...matching("@assumed_year:*"), ...anyTime } };
    case "shipper_time":
      return { label: "dated by their shipper", search: { ...matching("@line_time:*"), ...anyTime } };
    case "repeated_messages":
      return { label: "with repeats counted once", search: matching("log.syslog.repeated:*") };
    case "array_elements": {
      const search = matching(`@arrays:=${quotedValue(values.field)}`);
      return { label: `with an array in ${shortLine(values.field)}`, search };
    }
    case "field_in_envelope": {
      const search = { q: `${quotedName(values.nested_field)}:*` };
      return { label: `with ${shortLine(values.nested_field)} instead`, search };
    }
    case "value_in_text":
      return { label: `with the value in text, but without ${shortLine(values.field)}`, search: { q: values.query } };
    case "erased":
    case "maybe_erased":
      return { label: "erased", search: { q: values.query, ...anyTime } };
    case "unsearchable":
    case "maybe_unsearchable":
      return { label: "not fully searchable", search: { q: values.query, ...anyTime } };
    default:
      return null;
  }
}

function draw() {
  // The gateway gives up on these checks early, so a complete count can settle them.
  const isRefuted = (hint) => /^maybe_|^value_in_text$/.test(hint.code) && counts.get(subjectOf(hint)) === 0;
  const hints = distinct([...hintsBySource.values()].flat()).filter((hint) => !isRefuted(hint));
  if (question) hints.forEach(requestCount);
  const content = JSON.stringify(hints.map((hint) => [hint.text, counts.get(subjectOf(hint))]));
  if (content === drawn) return;
  drawn = content;
  const warnings = hints.filter(isWarning);
  const notes = hints.filter((hint) => !isWarning(hint));
  const numberOf = (list, noun) => (list.length ? [countText(list.length, noun)] : []);
  setText($("hints-toggle"), [...numberOf(warnings, "warning"), ...numberOf(notes, "note")].join(", "));
  $("hints-toggle").hidden = !hints.length;
  $("hints").classList.toggle("has-warnings", warnings.length > 0);
  keepingFocus($("hints"), () => $("notes").replaceChildren(...[...warnings, ...notes].map(hintItem)));
}

function requestCount(hint) {
  const records = recordsOf(hint);
  const subject = subjectOf(hint);
  if (!records || counts.has(subject)) return;
  counts.set(subject, null);
  const asked = question;
  counting = counting.then(async () => {
    const response = await asked.count(records.search).catch(() => null); // the link works without a number
    if (!response || asked.signal.aborted) return;
    counts.set(subject, response.total);
    draw();
  });
}

function hintItem(hint) {
  if (hint.code === "undecided") {
    const text = "Undecided records were left out. They may match, but their events are too large to evaluate. ";
    return element("li", "", text, button("link", () => goTo({ undecided: true }), "Include them"));
  }
  const records = recordsOf(hint);
  const item = element("li", "", element("span", records ? "detail" : "", oneLine(hint.text)));
  item.title = item.textContent;
  if (records) {
    const count = counts.get(subjectOf(hint)) ?? null;
    const uncounted = hint.code.startsWith("maybe_") ? "Possibly records" : "Records";
    const label = `${count === null ? uncounted : countText(count, "record")} ${records.label}`;
    item.prepend(button("link", () => searchFor({ ...records.search, live: false }), label), " ");
  } else if (hint.code === "other_clock") {
    item.append(" ", button("link", () => searchFor({ clock: hint.values.clock }), "Switch the clock"));
  }
  return item;
}
