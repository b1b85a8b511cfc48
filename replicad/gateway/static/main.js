// Sign in and out, and ask for the status once a second. To learn how the page works, read state.js and records.js.

import { get, hasToken, setToken } from "./api.js";
import { beginOf, showNoStatus, showStatus } from "./cluster.js";
import { followLog, stopFollowing } from "./live.js";
import { forgetLog } from "./record.js";
import { showRecords } from "./records.js";
import { followState, goTo } from "./state.js";
import { showTab } from "./tabs.js";
import { $, setText } from "./text.js";

const POLL_MS = 1000;
const STALE_MS = 5000; // if a request for the status takes longer, the page marks the last status as stale
const STATUS_MS = 15_000; // the refusal of a wrong token may be delayed by 10 s
const REFUSALS = {
  401: "The cluster does not accept this token. Check that it is complete, and not expired or revoked.",
  403: "This token may not see the status. Use one with the role monitor, reader or admin.",
};
const OTHER_LOG =
  "The log was restored or replaced while this page was open. Records that you saw before may be missing now.";

let isSignedIn = false;
let logId = null;
let answeredMs = 0;
let hasProblem = false; // the page shows why there is no status

$("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  const token = $("token").value.trim();
  if (hasToken()) return; // the last one is still being checked
  if (!/^[!-~]{1,4096}$/.test(token)) return setText($("refusal"), "A token has only ASCII characters, and no spaces.");
  setText($("refusal"), "");
  setText($("submit"), "Checking…");
  setToken(token);
  watch();
});
$("sign-out").addEventListener("click", () => signOut(""));
// A browser slows the timers of a hidden tab down, or stops them.
document.addEventListener("visibilitychange", () => {
  if (isSignedIn && Date.now() - answeredMs > STALE_MS) showWaiting();
});

$("loading").remove();
if (hasToken()) watch();
else askForToken(REFUSALS[history.state?.refused] ?? "");
history.replaceState(null, "");

/** Show the status, until the token is refused or forgotten. */
async function watch() {
  while (hasToken()) {
    const stale = setTimeout(showWaiting, STALE_MS);
    const answer = await get("v1/status", {}, AbortSignal.timeout(STATUS_MS)).catch((problem) => problem);
    clearTimeout(stale);
    answeredMs = Date.now();
    if (answer.status in REFUSALS) return isSignedIn ? signOut(answer.status) : askForToken(REFUSALS[answer.status]);
    hasProblem = answer instanceof Error;
    if (hasProblem) {
      showProblem(answer);
    } else {
      showStatus(answer);
      noteLog(answer.log_id);
      followLog(beginOf(answer.nodes));
    }
    showBoard();
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/** Search again if the cluster has another log, as after a restore: offsets then mean other records. */
function noteLog(id) {
  if (!id) return;
  if (logId && id !== logId) {
    forgetLog();
    setText($("other-log"), OTHER_LOG); // it stays until the page is loaded again
    goTo({ record: "", around: "" }, { replace: true, isNewSearch: true });
  }
  logId = id;
}

function showWaiting() {
  if (hasProblem || !$("sign-in").hidden) return;
  showBoard();
  showNoStatus("unknown", "Waiting for the gateway", "the state of the cluster is unknown");
  stopFollowing("Not live: waiting for the gateway");
}

function showProblem({ status, message }) {
  if (status === 503) {
    const reason = message.replace(/^no node answers: /, "");
    const remedy = "check that the nodes run, and that the gateway can reach them";
    showNoStatus("critical", "No node answers the gateway", reason, remedy);
  } else if (status) {
    showNoStatus("unknown", "The gateway reports an error", message);
  } else {
    const remedy = "check your network, and that replicad-gateway runs";
    showNoStatus("unknown", "No connection to the gateway", "the state of the cluster is unknown", remedy);
  }
  stopFollowing(`Not live: ${status === 503 ? "no node answers" : "there is no status"}`);
}

function showBoard() {
  if (isSignedIn) return;
  const hadForm = !$("sign-in").hidden;
  isSignedIn = true;
  $("sign-in").hidden = true;
  for (const id of ["board", "tabs", "condition", "sign-out"]) $(id).hidden = false;
  $("token").value = "";
  if (hadForm) $("condition").focus();
  followState((state, isNewSearch) => {
    showTab(state);
    showRecords(state, isNewSearch);
  });
}

function askForToken(refusal) {
  setToken(null);
  $("sign-in").hidden = false;
  setText($("refusal"), refusal);
  setText($("submit"), "Sign in");
  $("token").focus();
  $("token").select();
}

/** Forget the token. Loading the page again also forgets all that was read with it. */
function signOut(refused) {
  setToken(null);
  $("board").hidden = true;
  history.replaceState({ refused }, "", refused ? null : location.pathname); // the next person must not see the search
  location.reload();
}
