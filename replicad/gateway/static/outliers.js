// Prevent events with implausible dates, such as 1970 or 9999, from squeezing all other matches into a single bar.
//
// The chart uses a recount that excludes these outliers, and links to them. They remain in the total and the table.

import { mostBars } from "./chart.js";
import { searchFor } from "./state.js";
import { $, countText, progressText, setText } from "./text.js";
import { DAY_MS, isoText } from "./times.js";
import { button } from "./widgets.js";

const GAP_MS = 5 * 366 * DAY_MS; // old events are outliers if they are followed by a gap this long
const OLD_PART = 0.25; // and make up at most this fraction of the matches

const showProgress = (part) => setText($("chart-note"), progressText("Counting without outliers", part));
const startOf = (row) => Date.parse(row.time);

/** Return the counts to plot and show links to the omitted matches. Bounds set by the user are never narrowed. */
export async function withoutOutliers(question, whole) {
  let response = whole;
  const bounds = {};

  async function narrow(bound, when, omittedRange) {
    const narrower = await question.count({ buckets: mostBars(), ...bounds, ...bound }, question.signal, showProgress);
    if (!narrower.total) return;
    const text = `Not in the chart: ${countText(response.total - narrower.total, "record")} dated ${when}`;
    $("outliers").append(button("link", () => searchFor(omittedRange), text));
    Object.assign(bounds, bound);
    response = narrower;
  }

  if (!whole.rows.length) return whole;
  const tomorrowMs = question.requestedMs + DAY_MS;
  const firstMs = whole.since ? Date.parse(whole.since) : startOf(whole.rows[0]);
  try {
    if (!whole.until && firstMs < tomorrowMs && startOf(whole.rows.at(-1)) > tomorrowMs) {
      await narrow({ until: isoText(tomorrowMs) }, "in the future", { since: isoText(tomorrowMs) });
    }
    const start = whole.since ? null : startAfterGap(response);
    if (start) await narrow({ since: start }, "years earlier", { until: start });
  } catch {
    question.signal.throwIfAborted(); // after any other error, the last count is still correct
  }
  return { ...response, since: whole.since, until: whole.until };
}

/** Return the start of the first bucket after the old outliers, or null if there are none. */
function startAfterGap({ rows, total }) {
  let start = null;
  let older = 0;
  for (const [index, row] of rows.entries()) {
    if (older > OLD_PART * total) break;
    if (index && startOf(row) - startOf(rows[index - 1]) > GAP_MS) start = row.time;
    older += row.count;
  }
  return start;
}
