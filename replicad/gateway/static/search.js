// Search the log, newest first. A node does a bounded amount of work for one request, so a search is a series of them.

import { get, getCsv } from "./api.js";
import { loadChart, markMatches } from "./chart.js";
import { currentSearch, filtersOf, goTo, marksOf, refusalOf } from "./query.js";
import { rowOf, setMarks, setUpTable } from "./record.js";
import { $, countText, numberText, save, setText, visible } from "./text.js";

const ROWS = 50; // that are loaded at a time
const MAX_ROWS = 2000; // a longer table makes the page slow
const CSV_CHARS = 100 << 20;
const CHART_MS = 10_000; // between two updates of the chart without a search

const body = $("found-rows");
let filters = []; // of the gateway
let before = null; // the offset below which the search continues
let times = []; // of the loaded matches, in ms
let hasMore = false;
let isStopped = false; // by the reader or an error; scrolling then loads nothing
let running = null; // the AbortController of the search
let downloading = null; // that of a download
let size = 0n; // of the log
let charted = { size, atMs: -Infinity };

const parameters = (from, more) => [...filters, ["newest_first", true], ...(from === null ? [] : [["before", from]]), ...more];
const isEndInSight = () => !$("search-more").hidden && $("search-more").getBoundingClientRect().top < 1.5 * innerHeight;
const isSearching = () => !$("search").hidden;

setUpTable(body);
$("filters").addEventListener("submit", (event) => {
  event.preventDefault();
  goTo(Object.fromEntries(new FormData(event.target)));
});
$("search-clear").addEventListener("click", () => {
  goTo({ q: "", since: "", until: "" });
  $("filters").elements.q.focus();
});
$("search-more").addEventListener("click", () => (running ? running.abort() : search()));
$("search-csv").addEventListener("click", () => (downloading ? downloading.abort() : download()));
addEventListener("scroll", loadIfInSight, { passive: true });

/** Show the search in the URL, now and whenever it changes. */
export function followUrl() {
  addEventListener("hashchange", begin);
  begin();
}

/** Note the size of the log, and update the chart now and then while there is no search. */
export function noteSize(committed) {
  size = committed;
  const isInUse = document.hidden || $("reading").hidden || $("chart").matches(":hover, :focus-within");
  if (isSearching() || isInUse || size === charted.size || Date.now() - charted.atMs < CHART_MS) return;
  charted = { size, atMs: Date.now() };
  loadChart(currentSearch());
}

function begin() {
  const wanted = currentSearch();
  for (const [name, value] of Object.entries(wanted)) $("filters").elements[name].value = value;
  $("live").hidden = Object.values(wanted).some(Boolean);
  $("search").hidden = !$("live").hidden;
  document.body.classList.toggle("is-searching", isSearching());
  for (const each of [running, downloading]) each?.abort();
  [running, filters, before, times] = [null, filtersOf(wanted), null, []];
  if (body.contains(document.activeElement) || $("live-rows").contains(document.activeElement)) $("search-start").focus();
  body.replaceChildren();
  setMarks(marksOf(filters));
  markMatches(times);
  loadChart(wanted);
  const refusal = refusalOf(wanted);
  if (refusal) showState(visible(refusal), "");
  else if (isSearching()) search();
}

function loadIfInSight() {
  if (isSearching() && !running && !isStopped && isEndInSight()) search();
}

/** Continue until ROWS more are found, the log ends, or the reader stops it. */
async function search() {
  const controller = (running = new AbortController());
  const marks = marksOf(filters);
  let [room, failure, remark] = [ROWS, "", ""];
  hasMore = true;
  showState("Searching…", "Stop");
  try {
    while (hasMore && room) {
      const page = await get("v1/records", parameters(before, [["limit", room]]), controller.signal);
      controller.signal.throwIfAborted();
      body.append(...page.records.map((record) => rowOf(record, marks)));
      times.push(...page.records.map((record) => Date.parse(record.time)));
      [before, hasMore, room] = [page.next_offset, page.has_more, room - page.records.length];
      if (page.stale) remark = " The node is not in sync, so newer records may be missing.";
      if (page.begin && !hasMore) remark += ` Records below offset ${page.begin} were dropped, and are not searched.`;
      markMatches(times);
      if (before < size) setText($("search-progress"), `${((size - before) * 100n) / size} % of the log is searched.`);
    }
  } catch (error) {
    if (!controller.signal.aborted) failure = `The search failed: ${visible(error.message)}.`;
    if (error.status === 400 && running === controller) hasMore = false;
  }
  if (running !== controller) return;
  [running, isStopped] = [null, Boolean(failure) || controller.signal.aborted];
  showState(failure || resultText() + remark, hasMore && times.length < MAX_ROWS ? "Load more" : "");
  loadIfInSight();
}

function resultText() {
  const hint = "A search finds only whole words and exact headers. To find key=value in a payload, put it in quotes.";
  if (!times.length) return hasMore ? "No match yet." : `No record matches. ${hint}`;
  if (!hasMore) return `Found ${countText(times.length, "record")}, newest first.`;
  const advice = times.length < MAX_ROWS ? "" : " For older ones, narrow the search or download them all.";
  return `The newest ${numberText(times.length)} matches.${advice}`;
}

function showState(text, action) {
  if (!action && document.activeElement === $("search-more")) $("search-start").focus({ preventScroll: true });
  setText($("search-state"), text);
  setText($("search-progress"), "");
  setText($("search-more"), action);
  $("search-more").hidden = !action;
  $("search-csv").hidden = !times.length;
}

/** Save all matches, not only the loaded ones. */
async function download() {
  const { signal } = (downloading = new AbortController());
  const parts = [];
  let [from, chars, count, text] = [null, 0, 0, ""];
  try {
    do {
      setText($("search-csv"), `Stop (${numberText(count)})`);
      const page = await getCsv("v1/records", parameters(from, [["format", "csv"]]), signal);
      const lines = page.text.slice(page.text.indexOf("\n") + 1);
      parts.push(parts.length ? lines : `\ufeff${page.text}`); // reading has removed the byte order mark
      [from, chars, count] = [page.next, chars + lines.length, count + lines.split("\n").length - 1];
    } while (from !== null && chars < CSV_CHARS);
    const name = from === null ? "records.csv" : "records-incomplete.csv";
    save(name, parts);
    const rest = from === null ? "" : ", only the newest. For all, use replicad-cli list --output csv";
    text = `Saved ${name} with ${countText(count, "record")}${rest}.`;
  } catch (error) {
    if (!signal.aborted) text = `The download failed: ${visible(error.message)}.`;
  }
  downloading = null;
  setText($("search-csv"), "Download CSV");
  if (text) setText($("search-state"), text);
}
