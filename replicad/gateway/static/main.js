// Sign-in, sign-out and status polling. For an overview of the web UI, start with state.js and records.js.
//
// One loop handles both sign-in links and status polls, so that the token never changes during a poll. When the user
// or their access changes, the page reloads to discard everything that was read.

import { setAlertAccess, showAlerts } from "./alerts.js";
import {
  Problem, clearEarlierVisit, currentToken, detectProxyUser, forgetQueries, get, getPrincipal, isWellFormedToken,
  markHistoryEntry, onUnauthorized, setToken, takeSavedSearch, usedLink,
} from "./api.js";
import { beginOf, showNoStatus, showStatus } from "./cluster.js";
import { askAboutLink, principalText, replaceFragment, splitFragment, watchLinks } from "./links.js";
import { followLog, stopFollowing } from "./live.js";
import { forgetLog } from "./record.js";
import { showRecords, stopRecords } from "./records.js";
import { currentState, followState, goTo, isFramed } from "./state.js";
import { showTab } from "./tabs.js";
import { $, setText, visible } from "./text.js";

const TICK_MS = 1000;
const SLOW_POLL_MS = 20_000; // if the cluster is hidden, because an application may have thousands of such readers
const RETRY_MS = 5000; // likewise, after an error
const STALE_MS = 5000; // the last status is marked stale if a poll takes longer than this
const STATUS_MS = 15_000; // rejecting an invalid token can take 10 s
const SIGN_IN_ERRORS = {
  401: "The cluster rejected this token. Check that it is complete and has not expired or been revoked.",
  403: "This token cannot view the status. Use a token with the monitor, reader or admin role.",
};
const EXPIRED = "the token has expired"; // the gateway's problem detail
const NO_KEYS = "the token cannot be verified"; // how the problem detail starts
const OTHER_LOG =
  "The log was restored or replaced while this page was open. Records that you saw earlier may no longer exist.";

let link = null; // the sign-in link that watch() follows next
let wake = () => {}; // makes watch() continue before the next tick
watchLinks((newLink) => {
  link = newLink;
  wake();
});

const proxyUser = isFramed ? null : await detectProxyUser();
let isPolling = Boolean(proxyUser || currentToken());
let nextPollMs = 0;
let isClusterHidden = isFramed; // until the status shows whether the token may see the cluster
let principal = null;
let begin = 0n; // the log's start offset
let isSignedIn = false;
let wasAccepted = false; // a status request has succeeded; reloading before that could loop forever
let isPrincipalRequested = false;
let logId = null;
let respondedMs = 0;
let hasProblem = false; // a status error is being displayed

$("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  const token = $("token").value.trim();
  if (currentToken()) return; // the previous token is still being verified
  if (!isWellFormedToken(token)) return setText($("refusal"), "A token must be ASCII text without spaces.");
  signIn(token);
  wake();
});
$("sign-out").addEventListener("click", () => {
  forgetQueries();
  if (proxyUser) location.replace("oauth2/sign_out");
  else signOut({});
});
// Browsers throttle or suspend timers in hidden tabs.
document.addEventListener("visibilitychange", () => {
  if (isSignedIn && Date.now() - respondedMs > STALE_MS) showWaiting();
});
onUnauthorized(() => {
  nextPollMs = 0;
});

clearEarlierVisit();
addEventListener("popstate", clearEarlierVisit);
const savedSearch = takeSavedSearch();
if (savedSearch && !location.hash) replaceFragment(splitFragment(new URL(savedSearch, location.href)).search);

$("loading").remove();
setText($("identity"), visible(proxyUser ?? ""));
if (!isPolling && !link) {
  if (isFramed) suspend("Waiting for the application to sign you in. If this message remains, reload the page.");
  else showRefusal(history.state ?? {});
}
if (history.state?.refusal) history.replaceState(null, "");
watch();

async function watch() {
  for (;;) {
    if (link) await followLink();
    if (isPolling && Date.now() >= nextPollMs) await poll();
    if (isPolling && !hasProblem) followLog(begin);
    await pause(TICK_MS);
  }
}

function pause(ms) {
  return new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, ms);
  });
}

/** Fetch and display the status, which also shows whether the token is still accepted. */
async function poll() {
  const stale = setTimeout(showWaiting, STALE_MS);
  const response = await get("v1/status", {}, AbortSignal.timeout(STATUS_MS)).catch((problem) => problem);
  clearTimeout(stale);
  if (!isPolling) return; // the user has signed out
  respondedMs = Date.now();
  hasProblem = response instanceof Error;
  if (response.status in SIGN_IN_ERRORS) {
    if (!link) endSession(response); // otherwise, the link may renew the token
    return;
  }
  if (hasProblem) {
    showProblem(response);
  } else {
    wasAccepted = true;
    isClusterHidden = response.reason === "hidden";
    if (!isClusterHidden) showStatus(response);
    if (!isPrincipalRequested) requestPrincipal();
    trackLogId(response.log_id);
    begin = beginOf([response, ...response.nodes]);
  }
  nextPollMs = isClusterHidden ? respondedMs + (hasProblem ? RETRY_MS : SLOW_POLL_MS) : 0;
  showBoard();
}

function signIn(token, origin) {
  setText($("refusal"), "");
  setText($("submit"), "Checking…");
  setToken(token, origin);
  isPolling = true;
  nextPollMs = 0;
}

/** Handle the rejection of the current token. */
function endSession(problem) {
  isPolling = false;
  if (proxyUser) return handleProxyRefusal(problem.message);
  if (isFramed) return suspend(refusalText(problem));
  const needsLink = usedLink();
  const reason = { refusal: refusalText(problem, needsLink), needsLink };
  return isSignedIn ? signOut(reason) : showRefusal(reason);
}

function refusalText({ status, message }, isForLink) {
  const what = message === EXPIRED ? "Your access has expired" : `You could not be signed in: ${visible(message)}`;
  if (isFramed) {
    return `${what}. Your search will resume when the application renews your access. If it does not, reload the page.`;
  }
  if (isForLink) return `${what}. Get a new link from whoever gave you this one. To enter a token, reload the page.`;
  if (message === EXPIRED) return "Your token has expired. Sign in again to continue your search.";
  return SIGN_IN_ERRORS[status];
}

/** Sign in with the pending link, renew the current sign-in with it, or switch to its principal. */
async function followLink() {
  const given = link;
  link = null;
  if (proxyUser) return askAboutLink("The link's token was ignored, because this site uses single sign-on.");
  if (!isWellFormedToken(given.token)) return rejectLink(given, new Problem(401, "the token is malformed"));
  if (!isSignedIn && !currentToken()) return signIn(given.token, { isFromLink: true });

  const offered = await getPrincipal(given.token).catch((problem) => problem);
  if (offered instanceof Error) return rejectLink(given, offered);
  const current = principal ?? (await getPrincipal().catch((problem) => problem));
  const isKnown = !(current instanceof Error);
  if (isKnown && offered.name === current.name) {
    signIn(given.token, { isFromLink: true });
    principal = current;
    return showPrincipal(offered);
  }
  // In a frame, the embedding page decides who is signed in, and its new user must not see the earlier results.
  if (isFramed || current.status === 401) return switchTo(given);
  const who = isKnown ? `as ${principalText(current)}` : "with another token";
  const question = `You are signed in ${who}, but this link signs you in as ${principalText(offered)}.`;
  if (await askAboutLink(question, { offersSwitch: true })) await switchTo(given);
}

async function rejectLink(given, problem) {
  if (!isFramed) {
    if (!currentToken()) return showRefusal({ refusal: refusalText(problem, true), needsLink: true });
    return askAboutLink(`The link's token was ignored: ${visible(problem.message)}.`);
  }
  suspend(refusalText(problem)); // the link may have been for another user
  if (problem.status in SIGN_IN_ERRORS) return;
  if (!link) await pause(RETRY_MS);
  link ??= given;
}

/** Reload the page with the link, which is the only way to keep a token that is not stored. Never resolves. */
function switchTo({ token, search }) {
  setToken(null);
  forgetQueries();
  document.body.hidden = true;
  replaceFragment(`${new URLSearchParams({ token })}&${search}`);
  location.reload();
  return new Promise(() => {});
}

/** Hide the records until a link provides a token. Reloading could lose a token that is on its way. */
function suspend(message) {
  isPolling = false;
  setToken(null);
  stopRecords();
  for (const id of ["board", "tabs", "condition", "sign-in"]) $(id).hidden = true;
  $("suspended").hidden = false;
  setText($("suspended"), message);
}

async function requestPrincipal() {
  isPrincipalRequested = true;
  try {
    showPrincipal(await getPrincipal());
  } catch (problem) {
    // Retry after the next poll, unless that would count as another failed login.
    if (!(problem.status in SIGN_IN_ERRORS)) isPrincipalRequested = false;
  }
}

/** Show the name under which the cluster records this user's reads. */
function showPrincipal(newPrincipal) {
  const accessOf = ({ name, roles, streams }) => JSON.stringify([name, roles, streams]);
  if (principal && accessOf(principal) !== accessOf(newPrincipal)) return reloadWithSearch();
  principal = newPrincipal;
  setAlertAccess(principal);
  setText($("identity"), proxyUser ? visible(`${proxyUser} as ${principal.name}`) : principalText(principal));
  $("identity").title = `Signed in: ${$("identity").textContent}`;
}

/** Discard everything that was read, such as completions, but keep the sign-in and the search. */
function reloadWithSearch() {
  const search = location.hash.slice(1);
  if (isFramed) return switchTo({ token: currentToken(), search });
  forgetQueries();
  document.body.hidden = true;
  replaceFragment(search);
  location.reload();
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
  if (hasProblem || isClusterHidden || !isPolling || !$("sign-in").hidden) return;
  showBoard();
  showNoStatus("unknown", "Waiting for the gateway", "the state of the cluster is unknown");
  stopFollowing("Not live: waiting for the gateway");
}

function showProblem({ status, message }) {
  const areNodesDown = status === 503 && !message.startsWith(NO_KEYS);
  if (areNodesDown) {
    const reason = message.replace(/^no node is responding: /, "");
    const remedy = "check that the nodes are running and reachable from the gateway";
    showNoStatus("critical", "No node is responding to the gateway", reason, remedy);
  } else if (status) {
    showNoStatus("unknown", "The gateway reports an error", message);
  } else {
    const remedy = "check your network connection and that replicad-gateway is running";
    showNoStatus("unknown", "No connection to the gateway", "the state of the cluster is unknown", remedy);
  }
  stopFollowing(`Not live: ${areNodesDown ? "no node is responding" : "status unavailable"}`);
}

function showBoard() {
  const needsRedraw = $("board").hidden || $("tabs").hidden !== isClusterHidden;
  if (!needsRedraw) return;
  const hadForm = !$("sign-in").hidden;
  for (const id of ["sign-in", "suspended"]) $(id).hidden = true;
  for (const id of ["tabs", "condition", "rules-menu"]) $(id).hidden = isClusterHidden;
  $("board").hidden = false;
  $("sign-out").hidden = isFramed;
  $("token").value = "";
  if (hadForm) $(isClusterHidden ? "query" : "condition").focus();
  if (isClusterHidden) document.title = "replicad";
  if (isSignedIn) showState(currentState(), false);
  else followState(showState);
  isSignedIn = true;
}

function showState(state, isNewSearch) {
  if ($("board").hidden) return;
  markHistoryEntry();
  if (isNewSearch) requestPrincipal(); // its access may have changed
  const allowed = isClusterHidden ? { ...state, tab: "" } : state;
  showTab(allowed);
  showAlerts(allowed);
  showRecords(allowed, isNewSearch);
}

/** Ask for a token, or for a new link if the last token came from one. */
function showRefusal({ refusal = "", needsLink = false }) {
  forgetQueries();
  if (needsLink) return suspend(refusal);
  setToken(null);
  $("sign-in").hidden = false;
  setText($("refusal"), refusal);
  setText($("submit"), "Sign in");
  $("token").focus();
  $("token").select();
}

/** Discard everything that was read. The proxy then shows its sign-in page if the session has ended. */
function handleProxyRefusal(reason) {
  const hasExpired = reason === EXPIRED;
  if (!hasExpired && !wasAccepted) return showNoAccess(reason);
  document.body.hidden = true;
  // A session can outlive its ID token, and a reload would then only send the same token again.
  if (hasExpired) location.replace(`oauth2/sign_out${location.hash}`);
  else location.reload();
}

function showNoAccess(reason) {
  setText($("no-access-reason"), visible(reason));
  for (const id of ["board", "tabs", "condition"]) $(id).hidden = true;
  for (const id of ["no-access", "sign-out"]) $(id).hidden = false;
}

/** Clear the token and reload the page to discard everything that was read with it. */
function signOut(reason) {
  isPolling = false;
  setToken(null);
  $("board").hidden = true;
  history.replaceState(reason, "", reason.refusal ? null : location.pathname); // hide the search from the next user
  location.reload();
}
