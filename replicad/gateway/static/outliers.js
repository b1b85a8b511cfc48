// Keep events with implausible dates, such as 9999 or 1970, from squeezing all others into one bar of the chart.
//
// The matches are counted again without them. They stay in the total and the rows, and a link leads to them.

import { mostBars } from "./chart.js";
import { searchFor } from "./state.js";
import { $, countText } from "./text.js";
import { DAY_MS, isoText } from "./times.js";
import { button } from "./widgets.js";

const GAP_MS = 5 * 366 * DAY_MS; // old events are outliers if so much time without a match follows them
const OLD_PART = 0.25; // and if they are at most this part of the matches

const startOf = (row) => Date.parse(row.time);

/** Return the count for the chart, and show links to the matches that it omits. A chosen bound is never narrowed. */
export async function withoutOutliers(question, whole) {
  let answer = whole;
  const bounds = {};

  async function narrow(bound, when, omittedRange) {
    const narrower = await question.count({ buckets: mostBars(), ...bounds, ...bound });
    if (!narrower.total) return;
    const text = `Not in the chart: ${countText(answer.total - narrower.total, "record")} dated ${when}`;
    $("outliers").append(button("link", () => searchFor(omittedRange), text));
    Object.assign(bounds, bound);
    answer = narrower;
  }

  if (!whole.rows.length) return whole;
  const tomorrowMs = question.askedMs + DAY_MS;
  const firstMs = whole.since ? Date.parse(whole.since) : startOf(whole.rows[0]);
  try {
    if (!whole.until && firstMs < tomorrowMs && startOf(whole.rows.at(-1)) > tomorrowMs) {
      await narrow({ until: isoText(tomorrowMs) }, "in the future", { since: isoText(tomorrowMs) });
    }
    const start = whole.since ? null : startAfterGap(answer);
    if (start) await narrow({ since: start }, "years earlier", { until: start });
  } catch {
    question.signal.throwIfAborted(); // after any other error, the last count is still correct
  }
  return { ...answer, since: whole.since, until: whole.until };
}

/** Return the time of the first bucket after the old outliers; null if there are none. */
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
