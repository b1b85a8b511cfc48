// The tab with the records. It has one of three views: the matches, the live records, or the neighbours of a record.

import { showAround } from "./around.js";
import { drawChart } from "./chart.js";
import { showControls, showQuery } from "./controls.js";
import { clearExplanation } from "./explanation.js";
import { showFields } from "./fields.js";
import { showLive } from "./live.js";
import { showOpenRecord } from "./record.js";
import { showMatches } from "./search.js";
import { clearTable, showTable } from "./table.js";
import { $, setText } from "./text.js";

const VIEWS = { matches: showMatches, live: showLive, around: showAround };
// A change of any other part of the state needs no new rows.
const ASKED = ["q", "stream", "system", "since", "until", "clock", "live", "around", "around_time"];

let asked = null; // the state with which the view began
let running = new AbortController(); // for all its requests

/** Follow the state. While the other tab is shown, nothing is read. */
export function showRecords(state, isNewSearch) {
  if (isNewSearch || ASKED.some((name) => state[name] !== asked?.[name])) {
    running.abort();
    if (isNewSearch || state.q !== asked?.q) showQuery(state.q);
    asked = null;
  }
  showOpenRecord(state);
  if (state.tab) return;
  if (!asked) begin(state);
  showControls(state);
  showTable();
  showFields();
  drawChart();
}

function viewOf(state) {
  if (state.around) return "around";
  return state.live ? "live" : "matches";
}

function begin(state) {
  asked = state;
  running = new AbortController();
  const view = viewOf(state);
  const focused = document.activeElement;
  for (const part of document.querySelectorAll("[data-view]")) part.hidden = part.dataset.view !== view;
  $("newer").hidden = true;
  $("older").hidden = true;
  setText($("rows-state"), "");
  setText($("rows-progress"), "");
  clearExplanation();
  clearTable();
  VIEWS[view](state, running.signal);
  if (!focused.checkVisibility() && document.activeElement.matches("body, [hidden], [hidden] *")) {
    $("scroller").focus({ preventScroll: true }); // the keyboard must not lose its place
  }
}
