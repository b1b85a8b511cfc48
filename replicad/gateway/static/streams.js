// The list of streams in the streams menu.
//
// A stream exists only through its records, so the list is a count by @stream, which the nodes limit to the token's
// streams. It is requested only while the menu is open, because the nodes may audit every read.

import { Question } from "./question.js";
import { currentState } from "./state.js";
import { $, element, numberText, setText, visible } from "./text.js";
import { button, shortLine } from "./widgets.js";

const MAX_STREAMS = 100;

let counting = new AbortController();

/** List the streams whenever the menu opens. `select` receives the chosen stream, or "" for all of them. */
export function offerStreams(select) {
  $("streams-menu").addEventListener("toggle", () => {
    counting.abort();
    counting = new AbortController();
    $("stream-list").replaceChildren();
    if ($("streams-menu").open) listStreams(select, counting.signal);
  });
}

async function listStreams(select, signal) {
  const itemOf = (stream, ...label) => element("li", "", button("", () => select(stream), ...label));
  $("stream-list").append(itemOf("", "All streams"));
  setText($("streams-state"), "Listing streams…");
  try {
    const { stale, live } = currentState();
    const question = new Question({ q: "@stream:*", stream: "", system: false, stale: stale || live }, signal);
    const { rows, distinct } = await question.count({ by: "@stream", top: MAX_STREAMS });
    for (const { values: [stream], count } of rows) {
      const size = element("span", "hint", numberText(count));
      $("stream-list").append(itemOf(stream, element("bdi", "", shortLine(stream)), " ", size));
    }
    const cut = distinct > rows.length ? `These are the largest of ${numberText(distinct)} streams.` : "";
    setText($("streams-state"), rows.length ? cut : "There are no streams to choose from.");
  } catch (error) {
    if (!signal.aborted) setText($("streams-state"), `The streams could not be listed: ${visible(error.message)}.`);
  }
}
