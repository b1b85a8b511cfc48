// Split the chart's bars by the most frequent values of a field.

import { chartBuckets, setSeries } from "./chart.js";
import { showHints } from "./hints.js";
import { currentState, goTo } from "./state.js";
import { $, element, numberText, progressText, setText, visible } from "./text.js";
import { iconButton, remark, shortLine } from "./widgets.js";

const SERIES = 5; // theme.css has a color for each

let question = null;
let shownField = null;
let counting = new AbortController();

/** Set the search that the chart shows, or null while there is no chart. */
export function setSplitQuestion(newQuestion) {
  question = newQuestion;
  shownField = null;
  showSplit();
}

/** Update the bars and the legend from the state. */
export async function showSplit() {
  const field = currentState().split;
  if (field === shownField) return;
  shownField = field;
  counting.abort();
  counting = new AbortController();
  $("legend").replaceChildren();
  setSeries([]);
  showHints("split", []);
  if (!field || !question?.total) return;

  const state = element("span", "", "Counting…");
  const remove = iconButton("remove", "Remove the split", removeSplit);
  $("legend").append(remove, element("bdi", "", shortLine(field)), state);
  const signal = question.signalWith(counting.signal);
  const showProgress = (part) => setText(state, progressText("Counting", part));
  try {
    // Request one extra value, because one may represent records without a value.
    const response = await question.count({ by: field, top: SERIES + 1, ...chartBuckets() }, signal, showProgress);
    const series = seriesOf(response.rows);
    setSeries(series);
    const items = series.map(({ value, total }, index) => {
      return legendItem(index, element("bdi", "", value ? shortLine(value) : remark("empty")), ` ${numberText(total)}`);
    });
    if (response.distinct > series.length) items.push(legendItem("other", remark("other or no value")));
    state.replaceWith(...items);
    showHints("split", response.explanation.hints);
  } catch (error) {
    if (!signal.aborted) setText(state, `Not counted: ${visible(error.message)}.`);
  }
}

function removeSplit() {
  $("bars").focus();
  goTo({ split: "" }, { replace: true });
}

function seriesOf(allRows) {
  const values = new Set(allRows.map((row) => row.values[0]));
  values.delete(null);
  const series = [...values].map((value) => {
    const rows = allRows.filter((row) => row.values[0] === value);
    return { value, rows, total: rows.reduce((sum, row) => sum + row.count, 0) };
  });
  return series.sort((first, second) => second.total - first.total).slice(0, SERIES);
}

function legendItem(color, ...children) {
  const item = element("span", "series", ...children);
  item.style.setProperty("--fill", `var(--series-${color})`);
  return item;
}
