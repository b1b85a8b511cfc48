// Labels for the chart's time axis: at round times of day, or at the start of days, weeks, months or years.
//
// A *wall time* is the local date and time, expressed as if it were UTC.

import { DAY_MS, MINUTE_MS, aheadMs } from "./times.js";

const TICK_PX = 100; // minimum label spacing
const DATE_TICK_PX = 64; // minimum spacing for labels without a time of day
const HOUR_MS = 60 * MINUTE_MS;
const MONDAY_MS = 4 * DAY_MS; // the first one after the epoch
const SECONDS = [1, 5, 15, 30, 60, 300, 900, 1800, 3600, 10_800, 21_600, 43_200, 86_400, 2 * 86_400, 7 * 86_400];
const YEARS = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000];
const STEPS = [
  ...SECONDS.map((seconds) => ({ ms: 1000 * seconds })),
  ...[1, 3, 6, ...YEARS.map((years) => 12 * years)].map((months) => ({ ms: months * 30 * DAY_MS, months })),
];
const MONTH_FORMAT = new Intl.DateTimeFormat("en-US", { month: "short", timeZone: "UTC" });

/** Return the ticks that fit on an axis as { part, text }, where `part` is the position from 0 to 1. */
export function ticksIn({ startMs, spanMs, widthPx, leastStepMs, zone }) {
  const spacingOf = ({ ms }) => (ms < DAY_MS ? TICK_PX : DATE_TICK_PX);
  const fits = (step) => step.ms >= leastStepMs && (widthPx * step.ms) / spanMs >= spacingOf(step);
  const step = STEPS.find(fits) ?? STEPS.at(-1);
  // Steps of up to an hour stay evenly spaced across DST changes. Longer steps must stay aligned to midnight.
  const aheadAt = (wallMs) => aheadMs(step.ms > HOUR_MS ? wallMs - aheadMs(wallMs, zone) : startMs, zone);
  const ticks = [];
  for (const wallMs of wallTimes(startMs + aheadMs(startMs, zone), step)) {
    const ms = wallMs - aheadAt(wallMs);
    const part = (ms - startMs) / spanMs;
    if ((1 - part) * widthPx < TICK_PX / 2) break;
    if (part >= 0) ticks.push({ part, text: tickText(new Date(ms + aheadMs(ms, zone)), step, !ticks.length) });
  }
  return ticks;
}

/** Yield the wall times of the steps, starting with the last one that is not after `wallMs`. */
function* wallTimes(wallMs, { ms, months }) {
  if (months) {
    const date = new Date(wallMs);
    const first = Math.floor((12 * date.getUTCFullYear() + date.getUTCMonth()) / months) * months;
    for (let month = first; ; month += months) yield new Date(0).setUTCFullYear(0, month);
  }
  for (let time = MONDAY_MS + Math.floor((wallMs - MONDAY_MS) / ms) * ms; ; time += ms) yield time;
}

/** Format a wall time. The first label also names the day or the year, which the others then imply. */
function tickText(wall, step, isFirst) {
  const year = wall.getUTCFullYear();
  const month = MONTH_FORMAT.format(wall);
  if (step.months) {
    if (wall.getUTCMonth() === 0) return String(year);
    return isFirst ? `${month} ${year}` : month;
  }
  const day = `${month} ${wall.getUTCDate()}`;
  if (wall.getTime() % DAY_MS === 0) return day;
  const time = wall.toISOString().split("T")[1].slice(0, step.ms < MINUTE_MS ? "00:00:00".length : "00:00".length);
  return isFirst ? `${day} ${time}` : time;
}
