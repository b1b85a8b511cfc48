// How the node has understood a search, or why it has not. These texts can quote what writers have sent.

import { goTo, searchFor } from "./state.js";
import { $, element, oneLine, setText, visible } from "./text.js";
import { button } from "./widgets.js";

const CONTEXT_CHARS = 60; // of a query, on each side of its fault
// For author=x the node suggests author:x, which would match a payload field that the sender controls.
const METADATA_TERM = /(?:^|\s)(?:author|id)=/;
const METADATA_TERM_REMEDY = ". For the record's own author or id, write @author: or @id:";

// A note on a field that the newest records lack (client/hints.py). Each answer may have checked more of them.
const DOUBT = /^the field .*? (?:has no value|is compared as .*?) in the newest /;
const OTHER_CLOCK = /^there are matches .* use the clock '(event|arrival)'$/;

// The rows and the count each have a note on retention (gateway/search_results.py).
const DROPPED = /^older records were dropped/;

const subjectOf = (note) => (note.match(DOUBT) ?? note.match(DROPPED))?.[0] ?? note;
const notesBySource = new Map();

/** Return a page's note on the date from which records are kept, if it has one. */
export const droppedNote = (page) => page.explanation?.notes.find((note) => DROPPED.test(note));

/** Remove the explanation and the fault of the search before. */
export function clearExplanation() {
  notesBySource.clear();
  $("notes").replaceChildren();
  setText($("failure"), "");
  showScope("");
  $("explanation").hidden = true;
  $("query-fault").hidden = true;
  $("query").ariaInvalid = null;
}

/** Show the canonical query of an answer. */
export function showUnderstood(query) {
  setText($("canonical"), oneLine(query));
  $("explanation").hidden = !query;
}

/** Say to which streams the shown records and counts are limited; see streamsOf() in api.js. */
export function showScope(streams) {
  const noun = /[,*]/.test(streams) ? "streams" : "stream";
  const names = oneLine(streams.replaceAll(",", ", "));
  setText($("scope"), streams && `Only records of the ${noun} ${names} are shown and counted.`);
}

/** Join the notes of two pages. A doubt on a field stays only if both have it: the other page may show the field. */
export function joinedNotes(earlier, later) {
  const subjects = new Set(later.map(subjectOf));
  const kept = earlier.filter((note) => !DOUBT.test(note) || subjects.has(subjectOf(note)));
  return [...new Set([...kept, ...later.filter((note) => !DOUBT.test(note))])];
}

/** Replace the notes of one source, such as "rows" or "chart". A note of several sources is shown once. */
export function showNotes(source, notes) {
  notesBySource.set(source, notes);
  const different = new Map([...notesBySource.values()].flat().map((note) => [subjectOf(note), note]));
  const texts = [...different.values()].map(oneLine);
  const shown = [...$("notes").children].map((item) => item.firstChild.textContent);
  if (texts.join("\n") !== shown.join("\n")) $("notes").replaceChildren(...texts.map(noteItem));
}

function noteItem(note) {
  const item = element("li", "", note);
  const clock = note.match(OTHER_CLOCK)?.[1];
  if (clock) item.append(" ", button("link", () => searchFor({ clock }), "Switch the clock"));
  return item;
}

/** Show why the records for this query and these streams could not be read. */
export function showFailure(error, { q, stream }) {
  if (error.status === 403 && !q && !stream) {
    // Nothing but its role can keep a token from reading its own streams.
    $("reading").hidden = true;
    $("no-records").hidden = false;
    goTo({ tab: "cluster" }, { replace: true });
  } else if (error.position === undefined) {
    const what = { 400: "is invalid", 403: "is not allowed" }[error.status] ?? "failed";
    setText($("failure"), `The search ${what}: ${visible(error.message)}.`);
  } else {
    showFault(q, error);
  }
}

/** Show why a query is invalid, mark the place, and select it in the box. */
function showFault(query, { message, position }) {
  const characters = [...query]; // the position counts code points, and a string counts units of UTF-16
  const index = position - 1;
  const part = (start, end) => characters.slice(Math.max(0, start), end).join("");
  setText($("fault-text"), oneLine(message) + (METADATA_TERM.test(query) ? METADATA_TERM_REMEDY : ""));
  $("fault-place").replaceChildren(
    index > CONTEXT_CHARS ? "…" : "",
    oneLine(part(index - CONTEXT_CHARS, index)),
    element("mark", "", oneLine(characters[index] ?? " ")),
    oneLine(part(index + 1, index + CONTEXT_CHARS)),
    index + CONTEXT_CHARS < characters.length ? "…" : "",
  );
  $("query-fault").hidden = false;
  const box = $("query");
  if (box.value !== query) return; // the reader is typing already
  const cursor = part(0, index).length;
  box.ariaInvalid = true;
  box.focus();
  box.setSelectionRange(cursor, part(0, position).length);
}
