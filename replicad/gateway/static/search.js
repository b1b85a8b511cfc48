// Search the log. A node reads only a part of it for one request, so a search is a series of requests.

import { get } from "./api.js";
import { rowOf, setUpTable } from "./record.js";
import { $, countText, numberText, setText, visible } from "./text.js";

const ROWS = 50; // of one page of results

const body = $("found-rows");
let query = {}; // the filters, and in `from` the offset at which the search continues
let earlier = 0; // results on earlier pages
let running = null; // the AbortController of the search

setUpTable(body);
$("filters").addEventListener("submit", (event) => {
  event.preventDefault();
  const filled = [...new FormData(event.target)].filter(([, value]) => value);
  [query, earlier] = [{ ...Object.fromEntries(filled), include_system: true, from: 0n }, 0];
  body.replaceChildren();
  setText($("search-progress"), "");
  search();
});
$("search-more").addEventListener("click", () => (running ? running.abort() : search()));

/** Continue until the page is full, the log ends, or the reader stops it. */
async function search() {
  running?.abort();
  const controller = (running = new AbortController());
  let [hasMore, failure] = [true, ""];
  let room = ROWS - (body.children.length % ROWS);
  showState("Searching…", "Stop");
  try {
    while (hasMore && room) {
      const page = await get("v1/records", { ...query, limit: room }, controller.signal);
      controller.signal.throwIfAborted();
      if (page.records.length && body.children.length === ROWS) {
        earlier += ROWS;
        body.replaceChildren();
      }
      body.append(...page.records.map(rowOf));
      [query.from, hasMore, room] = [page.next_offset, page.has_more, room - page.records.length];
      setText($("search-progress"), hasMore ? `Searched ${countText(query.from, "record")} so far.` : "");
    }
  } catch (error) {
    if (!controller.signal.aborted) failure = `The search failed: ${visible(error.message)}.`;
  }
  if (running !== controller) return;
  running = null;
  showState(failure || resultText(hasMore), hasMore ? "Continue" : "");
}

function resultText(hasMore) {
  const found = earlier + body.children.length;
  if (!found) return hasMore ? "No match yet." : "No record matches.";
  if (!earlier && !hasMore) return `Found ${countText(found, "record")}, oldest first.`;
  return `Matches ${numberText(earlier + 1)} to ${numberText(found)}${hasMore ? "." : ", the last ones."}`;
}

function showState(text, action) {
  if (!action && document.activeElement === $("search-more")) $("search-start").focus();
  setText($("search-state"), text);
  setText($("search-more"), action);
  $("search-more").hidden = !action;
}
