// Time parsing and formatting. `zone` is "local" for the browser's time zone, or "" for UTC.

export const MINUTE_MS = 60_000;
export const DAY_MS = 86_400_000;
const UNITS_MS = { ms: 1, s: 1000, m: MINUTE_MS, h: 60 * MINUTE_MS, d: DAY_MS, w: 7 * DAY_MS, y: 366 * DAY_MS };
const AGE = /^-?(\d+(?:\.\d+)?) ?(ms|[smhdwy])(?: ago)?$/; // as in text/units.py
const MONTHS = /^-?([1-9]\d{0,3}) ?mo(?: ago)?$/;
const TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d(?:\.\d{1,3})?)?)? ?(Z|[+-]\d\d:\d\d)?$/;

export const zoneName = (zone) => (zone ? Intl.DateTimeFormat().resolvedOptions().timeZone : "UTC");

/** Format a time for URLs and gateway requests. */
export const isoText = (ms) => new Date(ms).toISOString().replace(".000Z", "Z");

/** Return the zone's UTC offset at the given time. */
export const aheadMs = (ms, zone) => (zone ? -new Date(ms).getTimezoneOffset() * MINUTE_MS : 0);

/** Format the wall-clock time in the zone, as in "2027-01-31 12:00:00.000". */
export const wallText = (ms, zone) => new Date(ms + aheadMs(ms, zone)).toISOString().replace("T", " ").slice(0, -1);

/** Format a time for display. Local times include the UTC offset, because an hour repeats when DST ends. */
export function timeText(ms, zone, { withMs = ms % 1000 !== 0 } = {}) {
  if (Number.isNaN(ms)) return "after the year 9999"; // caused by a wrong clock; the record must still be shown
  const text = withMs ? wallText(ms, zone) : wallText(ms, zone).slice(0, -".000".length);
  if (!zone) return text;
  const ahead = aheadMs(ms, zone);
  return `${text} ${ahead < 0 ? "-" : "+"}${wallText(Math.abs(ahead), "").slice(11, 16)}`;
}

/** Parse an age such as "7d" or "now" into milliseconds. Return null for other input. */
export function ageMs(text) {
  const match = (text === "now" ? "0s" : text).match(AGE);
  return match && Math.round(match[1] * UNITS_MS[match[2]]);
}

/** Parse "today", "yesterday" or an age such as "1mo" by the calendar in `zone`. Return null for other input. */
export function calendarMs(text, zone, nowMs) {
  const wall = new Date(nowMs + aheadMs(nowMs, zone));
  const [, months] = text.match(MONTHS) ?? [];
  if (months) {
    const day = wall.getUTCDate();
    wall.setUTCMonth(wall.getUTCMonth() - months + 1, 0); // the last day of that month
    wall.setUTCDate(Math.min(day, wall.getUTCDate()));
  } else if (text === "today" || text === "yesterday") {
    wall.setUTCHours(text === "today" ? 0 : -24, 0, 0, 0);
  } else {
    return null;
  }
  return Math.max(0, zone ? Date.parse(wall.toISOString().slice(0, -1)) : wall.getTime());
}

/** Parse a timestamp, using `zone` unless it includes an offset. Return null if it is invalid. */
export function parseTime(text, zone) {
  const match = text.match(TIME);
  if (!match) return null;
  const [, date, minute = "00:00", seconds = "", offset] = match;
  const wall = `${date}T${minute}${seconds}`;
  const wallZone = offset ? "" : zone;
  const wallMs = Date.parse(wallZone ? wall : `${wall}Z`);
  // Date silently adjusts nonexistent times, such as February 30 or the hour skipped by DST.
  if (Number.isNaN(wallMs) || !wallText(wallMs, wallZone).startsWith(`${date} ${minute}`)) return null;
  const ms = offset ? Date.parse(wall + offset) : wallMs;
  return Number.isNaN(ms) ? null : ms;
}

/** Resolve an age to an absolute time. Other input is passed through for the gateway to validate. */
export function resolved(text, nowMs) {
  const age = ageMs(text);
  return age === null ? text : isoText(Math.max(0, nowMs - age));
}
