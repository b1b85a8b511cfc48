// Show how the node interpreted a search, or why it failed. These messages can quote untrusted record content.

import { clearHints } from "./hints.js";
import { goTo, searchFor } from "./state.js";
import { $, element, oneLine, setText, visible } from "./text.js";

const CONTEXT_CHARS = 60; // query characters shown on each side of an error
// For author=x the node suggests author:x, which would match a payload field that the sender controls.
const METADATA_TERM = /(?:^|\s)(?:author|id)=/;
const METADATA_TERM_REMEDY = ". To match the record's author or ID, use @author: or @id:";

$("read-stale").addEventListener("click", () => goTo({ stale: true }));
$("read-confirmed").addEventListener("click", () => searchFor({ stale: false }));

/** Clear the previous search's explanation and errors. */
export function clearExplanation({ stale, live }) {
  clearHints();
  $("stale").hidden = !stale || live;
  $("read-stale").hidden = true;
  setText($("failure"), "");
  showScope("");
  $("explanation").hidden = true;
  $("query-fault").hidden = true;
  $("query").ariaInvalid = null;
}

/** Show the canonical form of the query. */
export function showCanonicalQuery(query) {
  setText($("canonical"), oneLine(query));
  $("explanation").hidden = !query;
}

/** Show which streams the records and counts cover; see streamsOf() in api.js. */
export function showScope(streams) {
  const noun = /[,*]/.test(streams) ? "streams" : "stream";
  const names = oneLine(streams.replaceAll(",", ", "));
  setText($("scope"), streams && `Only records in ${noun} ${names} are shown and counted.`);
}

/** Show why a search failed. */
export function showFailure(error, { q, stream }) {
  if (error.status === 403 && !q && !stream) {
    // With no query or stream filter, a 403 can only mean that the token does not have the required role.
    $("reading").hidden = true;
    $("no-records").hidden = false;
    goTo({ tab: "cluster" }, { replace: true });
  } else if (error.unconfirmed) {
    setText($("failure"), "No master has confirmed that the results would be complete.");
    $("read-stale").hidden = false;
  } else if (error.position === undefined) {
    const what = { 400: "is invalid", 403: "is not allowed" }[error.status] ?? "failed";
    setText($("failure"), `The search ${what}: ${visible(error.message)}.`);
  } else {
    showFault(q, error);
  }
}

/** Show a query error, highlight its position and select it in the query box. */
function showFault(query, { message, position }) {
  const characters = [...query]; // `position` counts code points, whereas strings are indexed by UTF-16 unit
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
  if (box.value !== query) return; // the user has already edited the query
  const cursor = part(0, index).length;
  box.ariaInvalid = true;
  box.focus();
  box.setSelectionRange(cursor, part(0, position).length);
}
