// Search the log. A node reads only a part of it for one request, so a search is a series of requests.

import { get } from "./api.js";
import { rowOf, setUpTable } from "./record.js";
import { $, countText, numberText, setText, visible } from "./text.js";

const ROWS = 50; // a search pauses when it has found this many more

const body = $("found-rows");
let query = {}; // the filters, and in `from` the offset at which the search continues
let running = null; // the AbortController of the search

setUpTable(body);
$("filters").addEventListener("submit", (event) => {
  event.preventDefault();
  const filled = [...new FormData(event.target)].filter(([, value]) => value);
  query = { ...Object.fromEntries(filled), include_system: true, from: 0n };
  body.replaceChildren();
  search();
});
$("search-more").addEventListener("click", () => (running ? running.abort() : search()));

async function search() {
  running?.abort();
  const own = (running = new AbortController());
  const before = body.children.length;
  let [hasMore, failure] = [true, ""];
  showState("Searching…", "Stop");
  try {
    while (hasMore && body.children.length < before + ROWS) {
      const page = await get("v1/records", { ...query, limit: before + ROWS - body.children.length }, own.signal);
      own.signal.throwIfAborted();
      body.append(...page.records.map(rowOf));
      [query.from, hasMore] = [page.next_offset, page.has_more];
      setText($("search-progress"), `Searched ${countText(query.from, "record")}.`);
    }
  } catch (error) {
    if (!own.signal.aborted) failure = `The search failed: ${visible(error.message)}.`;
  }
  if (running !== own) return;
  running = null;
  if (document.activeElement === $("search-more")) (body.children[before]?.querySelector("button") ?? (hasMore ? null : $("show-search")))?.focus();
  const found = body.children.length;
  const result = found ? `Found ${numberText(found)}${hasMore ? " so far" : ""}, oldest first.` : `No match${hasMore ? " so far" : ""}.`;
  showState(failure || result, hasMore ? "Continue" : "");
}

function showState(text, action) {
  setText($("search-state"), text);
  if (!query.from) setText($("search-progress"), "");
  setText($("search-more"), action);
  $("search-more").hidden = !action;
}
