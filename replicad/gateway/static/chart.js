// Histogram of matches over time. Selecting bars narrows the search to their time range.
//
// Mouse and touch users drag across the bars. For keyboard and screen reader users, the chart is a single slider: arrow
// keys move the cursor, Shift extends the selection from an anchor, and Enter zooms in on the selection.

import { currentState, searchFor } from "./state.js";
import { $, countText, element, numberText, setText } from "./text.js";
import { ticksIn } from "./ticks.js";
import { DAY_MS, MINUTE_MS, isoText, timeText } from "./times.js";
import { shortLine } from "./widgets.js";

const BAR_PX = 7; // minimum bar width
const MIN_BARS = 24;
const MAX_BARS = 200;
const END_MS = Date.UTC(10_000); // the gateway's upper time limit, which a forged timestamp can come close to
// As in gateway/histogram.py, each width is a multiple of the previous one, and widths beyond a day double.
const WIDTHS_MS = [1, 5, 15, 30, 60, 300, 900, 1800, 3600, 10_800, 21_600, 43_200, 86_400].map((s) => 1000 * s);
const UNITS = [["day", DAY_MS], ["hour", 60 * MINUTE_MS], ["minute", MINUTE_MS], ["second", 1000]];

const plot = $("bars");
let bars = []; // { startMs, sinceMs, untilMs, count }; the time range may clip the first and last bar
let series = []; // if the chart is split: { value, counts }, with counts keyed by a bar's startMs
let everyMs = 0;
let countedMs = 0;
let cursor = null; // bar index
let anchor = null;
let isDragging = false;

const clamped = (value, least, most) => Math.min(Math.max(value, least), most);
const sumOf = (numbers) => numbers.reduce((sum, number) => sum + number, 0);
const widerThan = (ms) => WIDTHS_MS.find((width) => width > ms) ?? 2 * ms;
export const mostBars = () => clamped(Math.floor($("chart").clientWidth / BAR_PX), MIN_BARS, MAX_BARS);

plot.addEventListener("pointerdown", (event) => {
  if (event.button !== 0) return;
  plot.setPointerCapture(event.pointerId);
  select(barAt(event));
  isDragging = true;
});
plot.addEventListener("pointermove", (event) => select(barAt(event), { extend: isDragging }));
plot.addEventListener("pointerup", () => {
  if (isDragging) zoom();
});
for (const name of ["pointerleave", "pointercancel", "blur"]) plot.addEventListener(name, unselect);
plot.addEventListener("focus", () => {
  if (cursor === null) select(0);
});
plot.addEventListener("keydown", (event) => {
  if (event.altKey || event.metaKey) return; // leave the browser's Back and Forward shortcuts alone
  const next = { ArrowLeft: cursor - 1, ArrowRight: cursor + 1, Home: 0, End: bars.length - 1 }[event.key];
  if (next !== undefined) select(next, { extend: event.shiftKey });
  else if (event.key === "Enter" && cursor !== null) zoom();
  else if (event.key === "Escape") unselect();
  else return;
  event.preventDefault();
});
addEventListener("resize", drawChart);

/** Plot a count result that was requested at `requestedMs`, or clear the chart with null. */
export function setChart(response, requestedMs = 0) {
  bars = [];
  series = [];
  countedMs = requestedMs;
  if (response?.rows.length) fillBars(response);
  const most = Math.max(...bars.map((bar) => bar.count));
  plot.replaceChildren(...bars.map(({ count }) => barElement(count, most)));
  plot.hidden = !bars.length;
  plot.ariaValueMax = bars.length;
  setText($("chart-most"), bars.length ? numberText(most) : "");
  setText($("chart-note"), "");
  unselect();
  drawChart();
}

/** Return the count parameters that produce one bucket for each bar. */
export const chartBuckets = () => ({ every: `${everyMs / 1000}s`, ...rangeOf(bars) });

/** Divide the bars among the values in a list of { value, rows }, whose rows were counted with chartBuckets(). */
export function setSeries(counted) {
  series = counted.map(({ value, rows }) => {
    return { value, counts: new Map(rows.map((row) => [Date.parse(row.time), row.count])) };
  });
  for (const [index, bar] of bars.entries()) {
    plot.children[index].style.setProperty("--fill", series.length ? stackOf(bar) : "");
  }
}

function stackOf(bar) {
  const heights = series.map(({ counts }) => counts.get(bar.startMs) ?? 0);
  const whole = Math.max(1, bar.count, sumOf(heights)); // a record with several values is in several series
  const topOf = (index) => (100 * sumOf(heights.slice(0, index + 1))) / whole;
  const stops = heights.map((_, index) => `var(--series-${index}) 0 ${topOf(index)}%`);
  return `linear-gradient(to top, ${stops.join(", ")}, var(--series-other) 0)`;
}

/** Redraw the parts that depend on the time zone or chart width. */
export function drawChart() {
  $("ticks").replaceChildren(...(bars.length ? ticks(currentState().zone) : []));
  showSelection();
}

/** Create bars covering the time range or, if none is set, the span from the first match to the last. */
function fillBars(response) {
  const sinceMs = response.since ? Date.parse(response.since) : 0;
  const untilMs = response.until ? Date.parse(response.until) : Infinity;
  let lastMs = Date.parse(response.rows.at(-1).time);
  if (response.until) lastMs = untilMs - 1;
  else if (response.since) lastMs = Math.max(lastMs, countedMs);
  const paddedMs = Math.max(0, lastMs - (MIN_BARS - 1) * response.every_ms);
  const firstMs = sinceMs || Math.min(Date.parse(response.rows[0].time), paddedMs);

  const indexOf = (ms) => Math.floor(ms / everyMs) - Math.floor(firstMs / everyMs);
  everyMs = response.every_ms;
  while (indexOf(lastMs) >= mostBars()) everyMs = widerThan(everyMs);
  for (let startMs = Math.floor(firstMs / everyMs) * everyMs; startMs <= lastMs; startMs += everyMs) {
    const endMs = startMs + everyMs;
    bars.push({ startMs, sinceMs: Math.max(startMs, sinceMs), untilMs: Math.min(endMs, untilMs), count: 0 });
  }
  for (const row of response.rows) bars[indexOf(Date.parse(row.time))].count += row.count;
}

function barElement(count, most) {
  const bar = element("div", count ? "has-matches" : "");
  bar.style.setProperty("--part", count / most);
  return bar;
}

/** Return axis labels at round times in the given zone. */
function ticks(zone) {
  const { startMs } = bars[0];
  const spanMs = bars.length * everyMs;
  const widthPx = Math.max(plot.clientWidth, 1);
  return ticksIn({ startMs, spanMs, widthPx, leastStepMs: everyMs, zone }).map(({ part, text }) => {
    const label = element("span", "", text);
    label.style.setProperty("--part", part);
    return label;
  });
}

function barAt({ clientX }) {
  const { left, width } = plot.getBoundingClientRect();
  return Math.floor((bars.length * (clientX - left)) / width);
}

function select(index, { extend = false } = {}) {
  cursor = clamped(index, 0, bars.length - 1);
  if (!extend || anchor === null) anchor = cursor;
  showSelection();
}

function unselect() {
  cursor = null;
  anchor = null;
  isDragging = false;
  showSelection();
}

function selectedBars() {
  return cursor === null ? [] : bars.slice(Math.min(anchor, cursor), Math.max(anchor, cursor) + 1);
}

function showSelection() {
  if (!bars.length) return;
  const { zone } = currentState();
  const selected = selectedBars();
  for (const [index, bar] of bars.entries()) {
    plot.children[index].classList.toggle("is-selected", selected.includes(bar));
  }
  const text = selected.length ? selectionText(selected, zone) : captionText(zone);
  setText($("chart-note"), text);
  plot.ariaValueNow = (cursor ?? 0) + 1;
  plot.ariaValueText = text;
}

function selectionText(selected, zone) {
  const count = selected.reduce((sum, bar) => sum + bar.count, 0);
  const times = `${timeText(selected[0].sinceMs, zone)} to ${timeText(selected.at(-1).untilMs, zone)}`;
  const parts = series.flatMap(({ value, counts }) => {
    const part = sumOf(selected.map((bar) => counts.get(bar.startMs) ?? 0));
    return part ? [`${shortLine(value)}: ${numberText(part)}`] : [];
  });
  return [`${times}: ${countText(count, "record")}`, ...parts].join(" · ");
}

function captionText(zone) {
  const [unit, unitMs] = UNITS.find(([, ms]) => everyMs >= ms);
  const counted = timeText(countedMs, zone, { withMs: false });
  return `Drag to zoom · ${countText(everyMs / unitMs, unit)} per bar ·\nas of ${counted}`;
}

function zoom() {
  searchFor(rangeOf(selectedBars()));
}

function rangeOf(someBars) {
  const { untilMs } = someBars.at(-1);
  return { since: isoText(someBars[0].sinceMs), until: untilMs < END_MS ? isoText(untilMs) : "" };
}
