// The search toolbar: query box, time and stream menus, and live toggle.

import { gatewayNow } from "./api.js";
import { typedQuery } from "./query-box.js";
import { currentState, goTo, searchFor } from "./state.js";
import { offerStreams } from "./streams.js";
import { $, oneLine, setText } from "./text.js";
import { ageMs, calendarMs, isoText, parseTime, timeText, zoneName } from "./times.js";
import { button } from "./widgets.js";

const PRESETS = new Map([
  ["15m", "Last 15 minutes"],
  ["1h", "Last hour"],
  ["24h", "Last 24 hours"],
  ["7d", "Last 7 days"],
  ["30d", "Last 30 days"],
  ["90d", "Last 90 days"],
  ["365d", "Last 365 days"],
  ["", "All time"],
]);

const menus = [...document.querySelectorAll(".menu")];

for (const [since, label] of PRESETS) $("presets").append(button("", () => submit({ since, until: "" }), label));
setText($("zone").options[1], `Local: ${zoneName("local")}`);
onSubmit($("query-form"), () => submit({}));
onSubmit($("range-form"), submitRange);
onSubmit($("streams-form"), () => submitStreams($("stream").value.trim()));
offerStreams(submitStreams);
$("clock").addEventListener("change", () => goTo({ q: typedQuery(), clock: $("clock").value, order: "" }));
$("zone").addEventListener("change", () => goTo({ zone: $("zone").value }));
$("live").addEventListener("click", () => submit({ live: !currentState().live }));
for (const name of ["pointerdown", "focusin"]) document.addEventListener(name, ({ target }) => closeMenus(target));
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") closeMenus();
  if (event.key === "/" && $("reading").contains(event.target) && !event.target.matches("input")) {
    event.preventDefault();
    $("query").focus();
  }
});

/** Update all controls from the state, except the query box, where the user may be typing. */
export function showControls(state) {
  for (const name of ["since", "until"]) {
    const isBeingTyped = $("time-menu").open && $(name).value !== $(name).defaultValue;
    $(name).defaultValue = boundText(state[name], state.zone);
    if (!isBeingTyped) $(name).value = $(name).defaultValue;
  }
  $("clock").value = state.clock || "arrival";
  $("zone").value = state.zone;
  $("stream").value = state.stream;
  $("system").checked = state.system;
  $("live").ariaPressed = state.live;
  setText($("range-fault"), "");
  setText($("range-label"), oneLine(rangeText(state)));
  setText($("clock-label"), `${$("clock").value}, ${state.zone || "UTC"}`);
  setText($("streams-label"), oneLine(state.stream || "All streams") + (state.system ? " + replicad" : ""));
}

function onSubmit(form, act) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    act();
  });
}

function submit(changes) {
  closeMenus();
  searchFor(changes);
}

function submitStreams(stream) {
  submit({ stream, system: $("system").checked });
}

/** Search the entered time range. The URL stores UTC so that links do not depend on the time zone. */
function submitRange() {
  const { zone } = currentState();
  const range = {};
  for (const name of ["since", "until"]) {
    const text = $(name).value.trim();
    const ms = parseTime(text, zone) ?? calendarMs(text, zone, gatewayNow());
    if (text && ms === null && ageMs(text) === null) {
      const remedy = "Enter a time such as 2027-01-31 12:00, or an age such as 2h or 7d.";
      setText($("range-fault"), `“${oneLine(text)}” is not a valid time in ${zoneName(zone)}. ${remedy}`);
      $(name).focus();
      return;
    }
    range[name] = ms === null ? text : isoText(ms);
  }
  submit(range);
}

/** Close all menus except the one that contains `used`. */
function closeMenus(used = null) {
  for (const menu of menus) {
    if (!menu.open || menu.contains(used)) continue;
    const hadFocus = menu.contains(document.activeElement);
    menu.open = false;
    if (hadFocus) menu.querySelector("summary").focus();
  }
}

function boundText(bound, zone) {
  const ms = parseTime(bound, "");
  return ms === null ? bound : timeText(ms, zone);
}

function rangeText({ since, until, zone, live }) {
  if (live) return "Latest";
  if (!until && PRESETS.has(since)) return PRESETS.get(since);
  const [start, end] = [since, until].map((bound) => {
    if (ageMs(bound)) return `${bound.replace(" ago", "")} ago`;
    return boundText(bound, zone).replace(/( \d\d:\d\d):00(?!\.)/, "$1");
  });
  if (!until) return `Since ${start}`;
  return since ? `${start} → ${end}` : `Before ${end}`;
}
