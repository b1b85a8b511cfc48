// Show the status of the cluster. The gateway computes the verdict; this module only displays it.

import { $, countText, durationText, numberText, setText, visible } from "./text.js";

const MARKS = { ok: "✓", warning: "!", critical: "✕", unknown: "?" };

let last = null; // latest status: { committed, atMs, time }

/** Return the highest commit size that a node reports. */
function committedOf(nodes) {
  return nodes.reduce((most, { commit_size: size }) => (size > most ? size : most), 0n);
}

/** Return the commit size from the latest status. */
export const lastCommitted = () => last?.committed ?? 0n;

/** Return the oldest offset that all nodes retain. */
export function beginOf(nodes) {
  return nodes.reduce((most, { begin }) => (begin > most ? begin : most), 0n);
}

export function showStatus(status) {
  const [headline, ...reason] = status.summary.split(": ");
  setText($("cluster"), visible(status.cluster));
  showVerdict(status.condition, headline, reason.join(": "), status.remedy);
  $("facts").hidden = false;
  $("facts").classList.remove("stale");
  setText($("as-of"), "");
  showFigures(status);
  setText($("timestamp"), status.timestamp && `Outside timestamp: ${visible(status.timestamp)}.`);
  setText($("retention"), status.retention && `Retention: ${visible(status.retention)}.`);
  setText($("erasures"), status.erasures ? `Erasures: ${numberText(status.erasures)}.` : "");
  const list = $("nodes");
  while (list.children.length > status.nodes.length) list.lastElementChild.remove();
  while (list.children.length < status.nodes.length) list.append($("node").content.firstElementChild.cloneNode(true));
  for (const [index, node] of status.nodes.entries()) {
    showNode(list.children[index], node);
  }
}

/** Report that the status is unavailable, and gray out the last known status. */
export function showNoStatus(condition, headline, reason, remedy = "") {
  showVerdict(condition, headline, reason, remedy);
  $("facts").hidden = !last;
  $("facts").classList.add("stale");
  setText($("as-of"), last ? `Last known state, as of ${last.time} UTC. Retrying automatically.` : "");
  setText($("rate"), "");
  setText($("reachable"), "");
  for (const card of $("nodes").children) {
    card.dataset.condition = "unknown";
    setText(card.querySelector("[data-field=state]"), "unknown");
  }
}

function showVerdict(condition, headline, reason, remedy) {
  $("verdict").dataset.condition = condition;
  $("condition").dataset.condition = condition;
  setText($("headline"), `${visible(headline)}:`);
  setText($("short-headline"), visible(headline));
  setText($("reason"), `${visible(reason)}.`);
  setText($("short-reason"), `: ${visible(reason)}.`);
  setText($("remedy"), remedy && `What to do: ${visible(remedy)}`);
  document.title = `${MARKS[condition]} ${visible(headline)} · ${$("cluster").textContent || "replicad"}`;
}

function showFigures({ nodes, spare, failover }) {
  const reachable = nodes.filter((node) => node.state !== "unreachable");
  const [master] = reachable.filter((node) => node.role === "master").sort((a, b) => Number(b.epoch - a.epoch));
  setText($("master"), master ? visible(master.name) : "none");
  setText($("epoch"), master ? `epoch ${master.epoch}` : "");
  setText($("spare"), spare === null ? "–" : String(Math.max(0, spare)));
  setText($("failover"), `failover: ${visible(failover)}`);
  setText($("reachable"), `${reachable.length} of ${nodes.length} reachable`);

  const now = { committed: committedOf(nodes), atMs: performance.now(), time: new Date().toISOString().slice(11, 19) };
  const rate = last ? (1000 * Number(now.committed - last.committed)) / (now.atMs - last.atMs) : 0;
  setText($("committed"), numberText(now.committed));
  setText($("rate"), `${countText(Math.max(0, Math.round(rate)), "record")} per second`);
  last = now;
}

function showNode(card, node) {
  const hasHealth = ["open", "following"].includes(node.state) && node.health !== "unknown";
  const fields = {
    name: node.name,
    role: node.state === "unreachable" ? "" : node.role,
    state: hasHealth ? node.health.toLowerCase() : node.state,
    where: [node.address, node.version].filter(Boolean).join(" · "),
    size: numberText(node.size),
    lag: numberText(node.lag),
    uptime: durationText(node.uptime_ms),
    note: node.note,
  };
  card.dataset.condition = node.condition;
  card.dataset.role = fields.role;
  for (const field of card.querySelectorAll("[data-field]")) setText(field, visible(fields[field.dataset.field]));
}
