// Export all matches, not just the loaded rows, as CSV or as an evidence file. The gateway formats both.

import { currentState } from "./state.js";
import { currentColumns } from "./table.js";
import { $, countText, numberText, save, setText, visible } from "./text.js";

const MAX_CHARS = 100 << 20; // the whole file is in memory
const BYTE_ORDER_MARK = "\ufeff";
const DELETED = ". Retention has deleted the other matches since the search";

let offered = null; // the Question to export

connect($("csv"), downloadCsv);
connect($("evidence"), downloadEvidence);

/** Set the search that the download buttons export, or disable the buttons with null. */
export function offerDownloads(question) {
  offered = question;
  $("csv").disabled = !question;
  $("evidence").disabled = !question;
  setText($("download-state"), "");
}

/** Make a button start or stop `download`, a function that saves a file and returns the message to show. */
function connect(button, download) {
  const label = button.textContent;
  const showProgress = (count) => setText(button, `Stop (${numberText(count)})`);
  let downloading = null; // an AbortController
  button.addEventListener("click", async ({ detail: clicks }) => {
    if (clicks > 1) return;
    if (downloading) {
      downloading.abort();
      setText($("download-state"), "The download was stopped, and no file was saved.");
      return;
    }
    downloading = new AbortController();
    const signal = offered.signalWith(downloading.signal);
    setText($("download-state"), "");
    showProgress(0);
    try {
      setText($("download-state"), await download(offered, signal, showProgress));
    } catch (error) {
      const retry = $("tabs").hidden ? "Try again" : "Check the Cluster tab, then try again";
      const remedy = error.status >= 500 ? ` ${retry} or choose a shorter time range.` : "";
      if (!signal.aborted) setText($("download-state"), `The download failed: ${visible(error.message)}.${remedy}`);
    }
    downloading = null;
    setText(button, label);
  });
}

async function downloadCsv(question, signal, showProgress) {
  // Undated events fall back to their arrival time. The table flags them, so the export must too.
  const times = currentState().clock === "event" ? ["@event_time", "@undated"] : ["@time"];
  const columns = ["@offset", ...times, ...currentColumns()];
  const parts = [];
  let page = null;
  let chars = 0;
  let count = 0;
  while ((!page || page.has_more) && chars < MAX_CHARS) {
    showProgress(count);
    page = await question.csv({ field: columns, ...question.positionAfter(page) }, signal);
    const lines = page.text.slice(page.text.indexOf("\n") + 1);
    parts.push(parts.length ? lines : BYTE_ORDER_MARK + page.text); // decoding stripped the original mark
    chars += lines.length;
    count += lines.split("\n").length - 1;
  }
  let rest = "";
  const end = question.order.oldestFirst ? "oldest" : "newest";
  if (page.has_more) rest = ` (${end} only). To export the rest, use shorter time ranges`;
  else if (count < (question.total ?? 0)) rest = DELETED;
  const name = rest ? "records-incomplete.csv" : "records.csv";
  save(name, parts);
  return `Saved ${name} with ${countText(count, "record")}${rest}.`;
}

async function downloadEvidence(question, signal, showProgress) {
  const parts = [];
  let chars = 0;
  for await (const lines of question.evidence(signal)) {
    for (const line of lines) {
      if (line.startsWith('{"error"')) throw new Error(JSON.parse(line).error);
      parts.push(`${line}\n`);
      chars += line.length;
    }
    if (chars > MAX_CHARS) throw new Error("the file exceeds 100 MiB; narrow the search or use replicad-cli list");
    showProgress(parts.length);
  }
  const count = parts.length - 2; // without the header and the closing count
  const closingLine = new RegExp(`^\\{"count":${count}(,"hints":.*)?\\}\n$`);
  if (!closingLine.test(parts.at(-1))) throw new Error("the export was interrupted; try again");
  const rest = count < (question.total ?? 0) ? DELETED : "";
  const name = rest ? "records-incomplete.evidence" : "records.evidence";
  save(name, parts);
  return `Saved ${name} with ${countText(count, "record")}${rest}. Open any record to get verify.html and the policy.`;
}
