// One record: as a row of a table, and in full. Everything in a record is untrusted.

import { get, getText } from "./api.js";
import { $, countText, element, hexDump, oneLine, setText, visible } from "./text.js";

const PREVIEW_CHARS = 160;
const FIRST_PART = 4096; // characters or bytes of a payload that are shown at first: the layout of 1 MiB takes seconds

let loading = new AbortController();

const timeText = (record) => record.time.replace("T", " ").replace("Z", "");
const kindOf = (record) => (record.encrypted ? "encrypted" : record.text === undefined ? "binary" : "text");

/** Return the row of a record. It keeps only the beginning of the payload. */
export function rowOf(record) {
  const { offset, payload } = record;
  const open = element("button", "link", String(offset));
  open.setAttribute("aria-label", `Open record ${offset}`);
  const size = (payload.length / 4) * 3 - (payload.slice(-2).split("=").length - 1);
  const preview = record.text
    ? element("td", "payload", visible(record.text.slice(0, PREVIEW_CHARS)))
    : element("td", "payload remark", size ? `${kindOf(record)}, ${countText(size, "byte")}` : "empty");
  const cells = [["time", timeText(record)], ["id", record.id], ["author", record.author]];
  const row = element(
    "tr",
    record.id.startsWith("replicad:") ? "system" : "",
    element("td", "offset", open),
    ...cells.map(([name, text]) => element("td", name, oneLine(text))),
    preview,
  );
  row.dataset.offset = offset;
  return row;
}

/** Give a table its head, and open the record of a row that is clicked. */
export function setUpTable(body) {
  body.before($("columns").content.cloneNode(true));
  body.addEventListener("click", ({ target }) => {
    const row = target.closest("tr");
    if (!row || (!target.closest("button") && !getSelection().isCollapsed)) return;
    row.querySelector("button").focus(); // the dialog returns the focus there
    openRecord(row.dataset.offset);
  });
}

async function openRecord(offset) {
  loading.abort();
  const { signal } = (loading = new AbortController());
  setText($("record-title"), `Record ${offset}`);
  setText($("record-state"), "Loading…");
  $("record-body").hidden = true;
  $("record").showModal();
  try {
    const query = { from: offset, min_offset: offset, limit: 1, include_system: true };
    showRecord((await get("v1/records", query, signal)).records[0]);
  } catch (error) {
    if (!signal.aborted) setText($("record-state"), `Cannot read the record: ${visible(error.message)}`);
  }
}

function showRecord(record) {
  const value = (text) => element("bdi", "", oneLine(text));
  const header = ([key, text]) => element("dd", "", value(key), " = ", value(text));
  const headers = Object.entries(record.headers).map(header);
  const fields = { Id: record.id, Time: `${timeText(record)} UTC`, Author: record.author, Epoch: String(record.epoch) };
  $("record-fields").replaceChildren(
    ...Object.entries(fields).flatMap(([name, text]) => [element("dt", "", name), element("dd", "", value(text))]),
    element("dt", "", "Headers"),
    ...(headers.length ? headers : [element("dd", "remark", "none")]),
  );
  const bytes = Uint8Array.from(atob(record.payload), (character) => character.charCodeAt(0));
  setText($("payload-kind"), `${kindOf(record)}, ${countText(bytes.length, "byte")}`);
  URL.revokeObjectURL($("download").href);
  $("download").href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  $("download").download = `record-${record.offset}.bin`;
  setText($("record-state"), record.encrypted ? "The writer has encrypted the payload; the gateway has no keys." : "");
  $("receipt").onclick = () => downloadReceipt(record.offset, loading.signal);
  $("record-body").hidden = false;
  showPayload(record.text, bytes, FIRST_PART);
}

async function downloadReceipt(offset, signal) {
  setText($("record-state"), "Waiting for the nodes to cosign…");
  try {
    const receipt = await getText("v1/receipts", { offset }, signal);
    const link = element("a", "");
    link.href = URL.createObjectURL(new Blob([receipt], { type: "application/octet-stream" }));
    link.download = `record-${offset}.tlog-proof`;
    link.click();
    URL.revokeObjectURL(link.href);
    setText($("record-state"), `Saved ${link.download}. Check it with: replicad-cli verify-receipt`);
  } catch (error) {
    if (!signal.aborted) setText($("record-state"), `Cannot get a receipt: ${visible(error.message)}`);
  }
}

function showPayload(text, bytes, length) {
  const isText = text !== undefined;
  $("payload").classList.toggle("binary", !isText);
  const width = innerWidth < 720 ? 8 : 16;
  setText($("payload"), isText ? visible(text.slice(0, length)) : hexDump(bytes.subarray(0, length), width));
  const isWhole = length >= (text ?? bytes).length;
  if (isWhole && document.activeElement === $("payload-more")) $("payload").focus();
  $("payload-more").hidden = isWhole;
  $("payload-more").onclick = () => showPayload(text, bytes, 16 * length);
}
