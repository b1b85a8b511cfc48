// The Alerts tab, and the menu of saved queries. Both ask only when opened, because a denied request is audited.

import { get, post } from "./api.js";
import { currentState, searchFor } from "./state.js";
import { $, element, oneLine, setText } from "./text.js";
import { timeText } from "./times.js";
import { button } from "./widgets.js";

const CONDITIONS = { critical: "critical", warning: "warning", info: "unknown" };

let running = new AbortController();
let isShown = false;

$("alerts-all").addEventListener("change", load);
$("alerts-refresh").addEventListener("click", load);
$("rules-menu").addEventListener("toggle", () => $("rules-menu").open && offerRules());

/** Load the alerts whenever their tab is opened. */
export function showAlerts(state) {
  const wasShown = isShown;
  isShown = state.tab === "alerts";
  if (isShown && !wasShown) load();
}

/** Offer acknowledgments only to a principal that can post them. */
export function setAlertAccess({ roles, signed }) {
  $("alert-list").classList.toggle("can-write", roles.includes("writer") && !signed);
}

async function load() {
  running.abort();
  running = new AbortController();
  const { signal } = running;
  const all = $("alerts-all").checked;
  setText($("alerts-state"), "Loading…");
  try {
    const { alerts, has_more: hasMore } = await get("v1/alerts", { include_acknowledged: all }, signal);
    $("alert-list").replaceChildren(...alerts.map(card));
    const what = `${all ? "" : "open "}alert${alerts.length === 1 ? "" : "s"}`;
    setText($("alerts-state"), hasMore ? `The newest ${alerts.length} ${what}` : `${alerts.length || "No"} ${what}`);
  } catch (problem) {
    if (signal.aborted) return;
    $("alert-list").replaceChildren();
    setText($("alerts-state"), `The alerts cannot be listed: ${oneLine(problem.message)}.`);
  }
}

function card(alert) {
  const { zone } = currentState();
  const symbol = element("span", "symbol");
  symbol.ariaHidden = true;
  const facts = `${alert.severity} · ${timeText(alert.time_ms, zone, { withMs: false })} · alert ${alert.offset}`;
  const item = element("li", "panel", element("h3", "", symbol, oneLine(alert.rule)), element("p", "hint", facts));
  item.dataset.condition = CONDITIONS[alert.severity];
  item.dataset.alert = alert.offset;
  if (alert.description) item.append(element("p", "", oneLine(alert.description)));
  item.append(element("p", "what", element("bdi", "", oneLine(alert.text))));
  const actions = element("form", "");
  if (alert.search.length) {
    const link = element("a", "", "Open records");
    link.href = `#${new URLSearchParams([...alert.search, ...(zone ? [["zone", zone]] : [])])}`;
    actions.append(link);
  }
  if (alert.acknowledged_by === null) offerAcknowledgment(alert, actions);
  else item.append(acknowledgment(alert, zone));
  item.append(actions);
  return item;
}

function acknowledgment(alert, zone) {
  const when = timeText(alert.acknowledged_ms, zone, { withMs: false });
  const note = element("bdi", "", oneLine(alert.note));
  return element("p", "note", `Acknowledged by ${oneLine(alert.acknowledged_by)} at ${when}: `, note);
}

function offerAcknowledgment(alert, form) {
  const note = element("input", "for-writers");
  Object.assign(note, { required: true, maxLength: 2000, placeholder: "What was found or done" });
  note.ariaLabel = `Note for alert ${alert.offset}`;
  const submit = element("button", "for-writers", "Acknowledge");
  const error = element("p", "error");
  error.role = "alert";
  form.append(note, submit, error);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (submit.disabled) return;
    submit.disabled = true;
    try {
      await post("v1/alerts/acknowledge", { alerts: [Number(alert.offset)], note: note.value });
      // Reloading the list would discard the notes that are being typed for other alerts.
      const done = element("p", "", "Acknowledged.");
      done.tabIndex = -1;
      note.remove();
      error.remove();
      submit.replaceWith(done);
      done.focus();
    } catch (problem) {
      setText(error, `Not acknowledged: ${oneLine(problem.message)}.`);
      submit.disabled = false;
    }
  });
}

async function offerRules() {
  setText($("rules-state"), "Loading…");
  try {
    const { rules } = await get("v1/rules", {}, new AbortController().signal);
    $("rule-list").replaceChildren(...rules.map((rule) => element("li", "", button("link", () => run(rule), rule.name))));
    setText($("rules-state"), rules.length ? "" : "No rules are in force. Each rule is also a saved query.");
  } catch (problem) {
    setText($("rules-state"), `The rules cannot be listed: ${oneLine(problem.message)}.`);
  }
}

function run({ query = "", stream = [] }) {
  $("rules-menu").open = false;
  searchFor({ q: query.trim(), stream: [stream].flat().join(" ") });
}
