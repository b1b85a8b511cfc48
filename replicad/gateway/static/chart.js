// The chart of the matches over time. Selecting bars searches only their time.
//
// A mouse or a finger drags over the bars. For the keyboard and a screen reader, the chart is one slider: the arrows
// move its *cursor*, with Shift they leave the *anchor* behind, and Enter selects the bars between the two.

import { currentState, searchFor } from "./state.js";
import { $, countText, element, numberText, setText } from "./text.js";
import { DAY_MS, MINUTE_MS, aheadMs, isoText, timeText, wallText } from "./times.js";

const BAR_PX = 7; // the least width
const MIN_BARS = 24;
const MAX_BARS = 200;
const TICK_PX = 100; // the least distance of two labels
const DAY_TICK_PX = 80; // the same if they have no time of day
const END_MS = Date.UTC(10_000); // the gateway reads no later time, but a forged one can be just before it
// Each is a multiple of the one before, and beyond a day they double, as in gateway/buckets.py.
const WIDTHS_MS = [1, 5, 15, 30, 60, 300, 900, 1800, 3600, 10_800, 21_600, 43_200, 86_400].map((s) => 1000 * s);
const UNITS = [["day", DAY_MS], ["hour", 60 * MINUTE_MS], ["minute", MINUTE_MS], ["second", 1000]];
const DAY_FORMAT = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric", timeZone: "UTC" });

const plot = $("bars");
let bars = []; // each is { startMs, sinceMs, untilMs, count }; the range can cut the first and the last one
let everyMs = 0;
let countedMs = 0;
let cursor = null; // the index of a bar
let anchor = null;
let isDragging = false;

const clamped = (value, least, most) => Math.min(Math.max(value, least), most);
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
  if (event.altKey || event.metaKey) return; // with an arrow, this is the browser's Back
  const next = { ArrowLeft: cursor - 1, ArrowRight: cursor + 1, Home: 0, End: bars.length - 1 }[event.key];
  if (next !== undefined) select(next, { extend: event.shiftKey });
  else if (event.key === "Enter" && cursor !== null) zoom();
  else if (event.key === "Escape") unselect();
  else return;
  event.preventDefault();
});
addEventListener("resize", drawChart);

/** Show the buckets of a count that was asked at this time; null removes the chart. */
export function setChart(answer, askedMs = 0) {
  bars = [];
  countedMs = askedMs;
  if (answer?.rows.length) fillBars(answer);
  const most = Math.max(...bars.map((bar) => bar.count));
  plot.replaceChildren(...bars.map(({ count }) => barElement(count, most)));
  plot.hidden = !bars.length;
  plot.ariaValueMax = bars.length;
  setText($("chart-most"), bars.length ? numberText(most) : "");
  setText($("chart-note"), "");
  unselect();
  drawChart();
}

/** Draw the parts that depend on the zone and on the width. */
export function drawChart() {
  $("ticks").replaceChildren(...(bars.length ? ticks(currentState().zone) : []));
  showSelection();
}

/** Make bars for the whole range; without one, from the first match to the last. */
function fillBars(answer) {
  const sinceMs = answer.since ? Date.parse(answer.since) : 0;
  const untilMs = answer.until ? Date.parse(answer.until) : Infinity;
  let lastMs = Date.parse(answer.rows.at(-1).time);
  if (answer.until) lastMs = untilMs - 1;
  else if (answer.since) lastMs = Math.max(lastMs, countedMs);
  const paddedMs = Math.max(0, lastMs - (MIN_BARS - 1) * answer.every_ms);
  const firstMs = sinceMs || Math.min(Date.parse(answer.rows[0].time), paddedMs);

  const indexOf = (ms) => Math.floor(ms / everyMs) - Math.floor(firstMs / everyMs);
  everyMs = answer.every_ms;
  while (indexOf(lastMs) >= mostBars()) everyMs = widerThan(everyMs);
  for (let startMs = Math.floor(firstMs / everyMs) * everyMs; startMs <= lastMs; startMs += everyMs) {
    const endMs = startMs + everyMs;
    bars.push({ startMs, sinceMs: Math.max(startMs, sinceMs), untilMs: Math.min(endMs, untilMs), count: 0 });
  }
  for (const row of answer.rows) bars[indexOf(Date.parse(row.time))].count += row.count;
}

function barElement(count, most) {
  const bar = element("div", count ? "has-matches" : "");
  bar.style.setProperty("--part", count / most);
  return bar;
}

/** Return labels at round times of the zone. */
function ticks(zone) {
  const { startMs } = bars[0];
  const spanMs = bars.length * everyMs;
  const widthPx = Math.max(plot.clientWidth, TICK_PX);
  let stepMs = everyMs;
  while ((widthPx * stepMs) / spanMs < (stepMs < DAY_MS ? TICK_PX : DAY_TICK_PX)) stepMs = widerThan(stepMs);
  const labels = [];
  const firstWallMs = Math.ceil((startMs + aheadMs(startMs, zone)) / stepMs) * stepMs;
  // Steps below an hour pass evenly through a change of the clocks. Longer ones must stay at midnight.
  const aheadAt = (wallMs) => aheadMs(stepMs > 60 * MINUTE_MS ? wallMs - aheadMs(wallMs, zone) : startMs, zone);
  for (let wallMs = firstWallMs; wallMs <= firstWallMs + spanMs; wallMs += stepMs) {
    const ms = wallMs - aheadAt(wallMs);
    const part = (ms - startMs) / spanMs;
    if (part < 0 || (1 - part) * widthPx < TICK_PX / 2) continue;
    const label = element("span", "", tickText(ms, stepMs, zone, { withDay: !labels.length }));
    label.style.setProperty("--part", part);
    labels.push(label);
  }
  return labels;
}

function tickText(ms, stepMs, zone, { withDay }) {
  const [date, time] = wallText(ms, zone).split(" ");
  if (stepMs > 16 * DAY_MS) return date;
  const day = DAY_FORMAT.format(ms + aheadMs(ms, zone));
  if (time === "00:00:00.000") return day;
  const shortTime = time.slice(0, stepMs < MINUTE_MS ? "00:00:00".length : "00:00".length);
  return withDay ? `${day} ${shortTime}` : shortTime;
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
  bars.forEach((bar, index) => plot.children[index].classList.toggle("is-selected", selected.includes(bar)));
  const text = selected.length ? selectionText(selected, zone) : captionText(zone);
  setText($("chart-note"), text);
  plot.ariaValueNow = (cursor ?? 0) + 1;
  plot.ariaValueText = text;
}

function selectionText(selected, zone) {
  const count = selected.reduce((sum, bar) => sum + bar.count, 0);
  const times = `${timeText(selected[0].sinceMs, zone)} to ${timeText(selected.at(-1).untilMs, zone)}`;
  return `${times}: ${countText(count, "record")}`;
}

function captionText(zone) {
  const [unit, unitMs] = UNITS.find(([, ms]) => everyMs >= ms);
  const counted = timeText(countedMs, zone, { withMs: false });
  return `Drag to zoom · ${countText(everyMs / unitMs, unit)} a bar ·\nas of ${counted}`;
}

function zoom() {
  const selected = selectedBars();
  const { untilMs } = selected.at(-1);
  searchFor({ since: isoText(selected[0].sinceMs), until: untilMs < END_MS ? isoText(untilMs) : "" });
}
