// Match counts inside and outside the selected time range.

import { mostBars, setChart } from "./chart.js";
import { countHintedRecords, showHints } from "./hints.js";
import { withoutOutliers } from "./outliers.js";
import { setSplitQuestion } from "./split.js";
import { searchFor } from "./state.js";
import { $, numberText, progressText, setText, visible } from "./text.js";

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
  setSplitQuestion(null);
}

/** Count a search's matches for the total and the chart. */
export async function countMatches(question) {
  showNoTotal("Counting…");
  $("outside").hidden = !question.hasRange;
  try {
    const showProgress = (part) => setText($("total"), progressText("Counting", part));
    const response = await question.count({ buckets: mostBars() }, question.signal, showProgress);
    question.total = response.total;
    const { undecided } = response.explanation;
    setText($("total"), matchesText(response.total) + (undecided ? `, ${numberText(undecided)} undecided` : ""));
    showHints("chart", response.explanation.hints);
    setChart(await withoutOutliers(question, response), question.requestedMs);
    setSplitQuestion(question);
    if (question.hasRange) await countOutside(question, response.total);
    if (!question.signal.aborted) countHintedRecords(question);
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
