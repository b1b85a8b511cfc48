// Match counts inside and outside the selected time range.

import { mostBars, setChart } from "./chart.js";
import { showHints } from "./explanation.js";
import { withoutOutliers } from "./outliers.js";
import { searchFor } from "./state.js";
import { $, numberText, setText, visible } from "./text.js";

const OUTSIDE_TIMEOUT_MS = 10_000; // the user may have set a range precisely because counting everything is slow

const matchesText = (count) => `${numberText(count)} ${count === 1 ? "match" : "matches"}`;

$("all-time").addEventListener("click", () => searchFor({ since: "", until: "" }));

/** Clear the previous search's counts and show `why` instead. */
export function showNoTotal(why) {
  setText($("total"), why);
  setText($("outside-count"), "");
  $("outside").hidden = true;
  $("outliers").replaceChildren();
  setChart(null);
}

/** Count a search's matches for the total and the chart. */
export async function countMatches(question) {
  showNoTotal("Counting…");
  $("outside").hidden = !question.hasRange;
  try {
    const response = await question.count({ buckets: mostBars() });
    question.total = response.total;
    setText($("total"), matchesText(response.total));
    showHints("chart", response.explanation.hints);
    setChart(await withoutOutliers(question, response), question.requestedMs);
    if (question.hasRange) await countOutside(question, response.total);
  } catch (error) {
    if (question.signal.aborted) return;
    setText($("total"), "Not counted");
    setText($("chart-note"), `The count failed: ${visible(error.message)}.`);
  }
}

async function countOutside(question, inside) {
  const signal = question.signalWith(AbortSignal.timeout(OUTSIDE_TIMEOUT_MS));
  try {
    const { total } = await question.count({ since: null, until: null, clock: null }, signal);
    const outside = total > inside ? `${numberText(total - inside)} more` : "None";
    setText($("outside-count"), `${outside} outside this time range.`);
  } catch {
    if (!question.signal.aborted) setText($("outside-count"), "There may be more outside this time range.");
  }
}
