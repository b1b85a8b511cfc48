// The Records tab, which shows one of three views: search results, live records, or the records around an offset.

import { showAround } from "./around.js";
import { drawChart } from "./chart.js";
import { showControls } from "./controls.js";
import { clearExplanation } from "./explanation.js";
import { showFields } from "./fields.js";
import { showLive } from "./live.js";
import { showQuery } from "./query-box.js";
import { showOpenRecord } from "./record.js";
import { showMatches } from "./search.js";
import { showSplit } from "./split.js";
import { currentState } from "./state.js";
import { clearTable, showTable } from "./table.js";
import { $, setText } from "./text.js";

const VIEWS = { matches: showMatches, live: showLive, around: showAround };
// The state keys that require reloading the rows when they change.
const SEARCH_KEYS = [
  "q", "stream", "system", "since", "until", "clock", "order", "oldest", "live", "around", "around_time", "stale",
  "undecided",
];

let viewState = null; // the state from which the current view was started
let running = new AbortController(); // aborts the current view's requests

/** Update the tab from the state. No records are fetched while the Cluster tab is active. */
export function showRecords(state, isNewSearch) {
  if (isNewSearch || SEARCH_KEYS.some((name) => state[name] !== viewState?.[name])) {
    running.abort();
    if (isNewSearch || state.q !== viewState?.q) showQuery(state.q);
    viewState = null;
  }
  showOpenRecord(state);
  if (state.tab) return;
  if (!viewState) begin(state);
  showControls(state);
  showTable();
  showFields();
  drawChart();
  if (viewOf(state) === "matches") showSplit();
}

/** Cancel all requests and remove the records. The next showRecords() reruns the search. */
export function stopRecords() {
  running.abort();
  viewState = null;
  showOpenRecord({ ...currentState(), record: "" });
  clearTable();
}

function viewOf(state) {
  if (state.around) return "around";
  return state.live ? "live" : "matches";
}

function begin(state) {
  viewState = state;
  running = new AbortController();
  const view = viewOf(state);
  const focused = document.activeElement;
  for (const part of document.querySelectorAll("[data-view]")) part.hidden = part.dataset.view !== view;
  $("newer").hidden = true;
  $("older").hidden = true;
  setText($("rows-state"), "");
  setText($("rows-progress"), "");
  clearExplanation(state);
  clearTable();
  VIEWS[view](state, running.signal);
  if (!focused.checkVisibility() && document.activeElement.matches("body, [hidden], [hidden] *")) {
    $("scroller").focus({ preventScroll: true }); // keep keyboard focus in the results
  }
}
