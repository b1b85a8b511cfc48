// Sign-in, sign-out and status polling. For an overview of the web UI, start with state.js and records.js.

import { detectProxyUser, forgetQueries, get, hasToken, setToken, takeSavedSearch } from "./api.js";
import { beginOf, showNoStatus, showStatus } from "./cluster.js";
import { followLog, stopFollowing } from "./live.js";
import { forgetLog } from "./record.js";
import { showRecords } from "./records.js";
import { followState, goTo } from "./state.js";
import { showTab } from "./tabs.js";
import { $, setText, visible } from "./text.js";

const POLL_MS = 1000;
const STALE_MS = 5000; // the last status is marked stale if a poll takes longer than this
const STATUS_MS = 15_000; // rejecting an invalid token can take 10 s
const SIGN_IN_ERRORS = {
  401: "The cluster rejected this token. Check that it is complete and has not expired or been revoked.",
  403: "This token cannot view the status. Use a token with the monitor, reader or admin role.",
};
const OTHER_LOG =
  "The log was restored or replaced while this page was open. Records that you saw earlier may no longer exist.";

const proxyUser = await detectProxyUser();
let isSignedIn = false;
let wasAccepted = false; // a status request has succeeded; reloading before that could loop forever
let isPrincipalRequested = false;
let logId = null;
let respondedMs = 0;
let hasProblem = false; // a status error is being displayed

$("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  const token = $("token").value.trim();
  if (hasToken()) return; // the previous token is still being verified
  if (!/^[!-~]{1,4096}$/.test(token)) return setText($("refusal"), "A token must be ASCII text without spaces.");
  setText($("refusal"), "");
  setText($("submit"), "Checking…");
  setToken(token);
  watch();
});
$("sign-out").addEventListener("click", () => {
  forgetQueries();
  if (proxyUser) location.replace("oauth2/sign_out");
  else signOut("");
});
// Browsers throttle or suspend timers in hidden tabs.
document.addEventListener("visibilitychange", () => {
  if (isSignedIn && Date.now() - respondedMs > STALE_MS) showWaiting();
});

const savedSearch = takeSavedSearch();
if (savedSearch && !location.hash) history.replaceState(null, "", savedSearch);

$("loading").remove();
setText($("identity"), visible(proxyUser ?? ""));
if (proxyUser || hasToken()) watch();
else promptForToken(SIGN_IN_ERRORS[history.state?.refused] ?? "");
history.replaceState(null, "");

/** Poll and display the status until the token is rejected or cleared. */
async function watch() {
  while (proxyUser || hasToken()) {
    const stale = setTimeout(showWaiting, STALE_MS);
    const response = await get("v1/status", {}, AbortSignal.timeout(STATUS_MS)).catch((problem) => problem);
    clearTimeout(stale);
    respondedMs = Date.now();
    if (response.status in SIGN_IN_ERRORS) {
      if (proxyUser) return wasAccepted ? reloadThroughProxy() : showNoAccess();
      return isSignedIn ? signOut(response.status) : promptForToken(SIGN_IN_ERRORS[response.status]);
    }
    hasProblem = response instanceof Error;
    if (hasProblem) {
      showProblem(response);
    } else {
      wasAccepted = true;
      showStatus(response);
      if (!isPrincipalRequested) showPrincipal();
      trackLogId(response.log_id);
      followLog(beginOf(response.nodes));
    }
    showBoard();
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/** Show the name under which the cluster records this user's reads. */
async function showPrincipal() {
  isPrincipalRequested = true;
  try {
    const { name } = await get("v1/principal", {}, AbortSignal.timeout(STATUS_MS));
    setText($("identity"), visible(proxyUser ? `${proxyUser} as ${name}` : name));
    $("identity").title = `Signed in: ${$("identity").textContent}`;
  } catch (problem) {
    // Retry after the next poll, unless that would count as another failed login.
    if (!(problem.status in SIGN_IN_ERRORS)) isPrincipalRequested = false;
  }
}

/** Rerun the search if the log ID changes, as after a restore, because offsets may now refer to other records. */
function trackLogId(id) {
  if (!id) return;
  if (logId && id !== logId) {
    forgetLog();
    setText($("other-log"), OTHER_LOG); // remains until the page is reloaded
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
    const reason = message.replace(/^no node is responding: /, "");
    const remedy = "check that the nodes are running and reachable from the gateway";
    showNoStatus("critical", "No node is responding to the gateway", reason, remedy);
  } else if (status) {
    showNoStatus("unknown", "The gateway reports an error", message);
  } else {
    const remedy = "check your network connection and that replicad-gateway is running";
    showNoStatus("unknown", "No connection to the gateway", "the state of the cluster is unknown", remedy);
  }
  stopFollowing(`Not live: ${status === 503 ? "no node is responding" : "status unavailable"}`);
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

function promptForToken(refusal) {
  setToken(null);
  forgetQueries();
  $("sign-in").hidden = false;
  setText($("refusal"), refusal);
  setText($("submit"), "Sign in");
  $("token").focus();
  $("token").select();
}

/** Discard everything that was read. The proxy then shows its sign-in page if the session has expired. */
function reloadThroughProxy() {
  document.body.hidden = true;
  location.reload();
}

function showNoAccess() {
  for (const id of ["board", "tabs", "condition"]) $(id).hidden = true;
  for (const id of ["no-access", "sign-out"]) $(id).hidden = false;
}

/** Clear the token and reload the page to discard everything that was read with it. */
function signOut(refused) {
  setToken(null);
  $("board").hidden = true;
  history.replaceState({ refused }, "", refused ? null : location.pathname); // hide the search from the next user
  location.reload();
}
