// The number of matches, and of those that the time range hides.

import { mostBars, setChart } from "./chart.js";
import { showNotes } from "./explanation.js";
import { withoutOutliers } from "./outliers.js";
import { searchFor } from "./state.js";
import { $, numberText, setText, visible } from "./text.js";

const OUTSIDE_TIMEOUT_MS = 10_000; // the reader may have chosen the range because a count of all time is slow

const matchesText = (count) => `${numberText(count)} ${count === 1 ? "match" : "matches"}`;

$("all-time").addEventListener("click", () => searchFor({ since: "", until: "" }));

/** Remove all numbers of the search before, and say why there are none. */
export function showNoTotal(why) {
  setText($("total"), why);
  setText($("outside-count"), "");
  $("outside").hidden = true;
  $("outliers").replaceChildren();
  setChart(null);
}

/** Count the matches of a question, for the total and the chart. */
export async function countMatches(question) {
  showNoTotal("Counting…");
  $("outside").hidden = !question.hasRange;
  try {
    const answer = await question.count({ buckets: mostBars() });
    question.total = answer.total;
    setText($("total"), matchesText(answer.total));
    showNotes("chart", answer.explanation.notes);
    setChart(await withoutOutliers(question, answer), question.askedMs);
    if (question.hasRange) await countOutside(question, answer.total);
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
