// The chart of all records over time. It marks the matches that are loaded; a click on a bar searches only its time.

import { get } from "./api.js";
import { goTo, timesOf } from "./query.js";
import { $, countText, element, numberText, setText } from "./text.js";

const BAR_PX = 14;
const MIN_BARS = 12;

let shown = null; // { sinceMs, untilMs, bucketMs, counts }
let matchTimes = []; // in ms
let loading = new AbortController();

const iso = (ms) => new Date(ms).toISOString().replace("T", " ").replace("Z", "");
const timeText = (ms) => iso(ms).slice(0, shown.bucketMs >= 60_000 ? 16 : shown.bucketMs >= 1000 ? 19 : 23);
const startOf = (index) => Math.min(shown.sinceMs + index * shown.bucketMs, shown.untilMs);
const bars = () => [...$("bars").children];

$("bars").addEventListener("click", ({ target }) => {
  const index = bars().indexOf(target);
  if (index >= 0) goTo({ since: iso(startOf(index)), until: iso(startOf(index + 1)) });
});
$("bars").addEventListener("keydown", (event) => {
  const index = bars().indexOf(event.target);
  const next = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: -1 }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  const bar = bars().at(next % bars().length);
  [event.target.tabIndex, bar.tabIndex] = [-1, 0];
  bar.focus();
});
for (const name of ["pointerover", "focusin"]) $("bars").addEventListener(name, ({ target }) => showNote(target.ariaLabel));
for (const name of ["pointerleave", "focusout"]) $("bars").addEventListener(name, () => showNote());

/** Count the records in the times of a search. A node counts only a part of a long log for one request. */
export async function loadChart(search) {
  loading.abort();
  const { signal } = (loading = new AbortController());
  const buckets = Math.max(MIN_BARS, Math.floor($("filters").clientWidth / BAR_PX));
  let [query, counts] = [Object.fromEntries(timesOf(search)), []];
  try {
    while (query) {
      const { since, until, bucket_ms: bucketMs, next_time: next, ...part } = await get("v1/histogram", { ...query, buckets }, signal);
      signal.throwIfAborted();
      counts = part.counts.map((count, index) => count + (counts[index] ?? 0));
      shown = { sinceMs: Date.parse(since), untilMs: Date.parse(until), bucketMs, counts, isWhole: !next };
      query = next && { since, until, from_time: next };
      draw();
    }
  } catch {
    if (!signal.aborted) [shown, $("chart").hidden] = [null, true]; // the list shows the error
  }
}

/** Mark the matches with these times. */
export function markMatches(times) {
  matchTimes = times;
  if (shown) draw();
}

function draw() {
  const { counts, sinceMs, untilMs, bucketMs } = shown;
  const [matches, most] = [counts.map(() => 0), Math.max(1, ...counts)];
  for (const ms of matchTimes) if (ms >= sinceMs && ms < untilMs) matches[Math.floor((ms - sinceMs) / bucketMs)] += 1;
  while (bars().length > counts.length) $("bars").lastElementChild.remove();
  while (bars().length < counts.length) $("bars").append(Object.assign(element("button", ""), { tabIndex: -1 }));
  bars().forEach((bar, index) => {
    const found = matches[index] ? `, ${numberText(matches[index])} of the loaded matches` : "";
    bar.ariaLabel = `${timeText(startOf(index))}: ${countText(counts[index], "record")}${found}`;
    bar.style.setProperty("--all", counts[index] / most);
    bar.style.setProperty("--matches", matches[index] / most);
    bar.classList.toggle("has-records", counts[index] > 0);
    bar.classList.toggle("has-matches", matches[index] > 0);
  });
  if (counts.length && !bars().some((bar) => bar.tabIndex === 0)) $("bars").lastElementChild.tabIndex = 0;
  $("chart").hidden = !counts.length;
  setText($("chart-since"), timeText(sinceMs));
  setText($("chart-until"), timeText(untilMs));
  showNote();
}

function showNote(text) {
  const total = countText(shown?.counts.reduce((sum, count) => sum + count, 0) ?? 0, "record");
  const whole = shown?.isWhole ? `${total} in all${matchTimes.length ? "; blue: the loaded matches" : ""}` : "Counting…";
  setText($("chart-note"), text && text !== $("bars").ariaLabel ? text : whole);
}
