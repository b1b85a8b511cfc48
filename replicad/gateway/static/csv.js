// Export all matches, not just the loaded rows, using the table's columns. The gateway formats the CSV.

import { currentState } from "./state.js";
import { currentColumns } from "./table.js";
import { $, countText, numberText, save, setText, visible } from "./text.js";

const MAX_CHARS = 100 << 20; // the whole file is in memory
const BYTE_ORDER_MARK = "\ufeff";

let offered = null; // the Question to export
let downloading = null; // an AbortController

$("csv").addEventListener("click", () => (downloading ? downloading.abort() : download(offered)));

/** Set the search that the download button exports, or disable the button with null. */
export function offerCsv(question) {
  offered = question;
  $("csv").disabled = !question;
  setText($("csv-state"), "");
}

async function download(question) {
  downloading = new AbortController();
  const signal = question.signalWith(downloading.signal);
  // Undated events fall back to their arrival time. The table flags them, so the export must too.
  const times = currentState().clock === "event" ? ["@event_time", "@undated"] : ["@time"];
  const columns = ["@offset", ...times, ...currentColumns()];
  const parts = [];
  let before = question.size;
  let chars = 0;
  let count = 0;
  setText($("csv-state"), "");
  try {
    while (before !== null && chars < MAX_CHARS) {
      setText($("csv"), `Stop (${numberText(count)})`);
      const page = await question.csv({ field: columns, before }, signal);
      const lines = page.text.slice(page.text.indexOf("\n") + 1);
      parts.push(parts.length ? lines : BYTE_ORDER_MARK + page.text); // decoding stripped the original mark
      before = page.next;
      chars += lines.length;
      count += lines.split("\n").length - 1;
    }
    let rest = "";
    if (before !== null) rest = " (newest only). To export the rest, use shorter time ranges";
    else if (count < (question.total ?? 0)) rest = ". Retention has deleted the other matches since the search";
    const name = rest ? "records-incomplete.csv" : "records.csv";
    save(name, parts);
    setText($("csv-state"), `Saved ${name} with ${countText(count, "record")}${rest}.`);
  } catch (error) {
    const remedy = error.status >= 500 ? " Check the Cluster tab, then try again or choose a shorter time range." : "";
    if (!signal.aborted) setText($("csv-state"), `The download failed: ${visible(error.message)}.${remedy}`);
  }
  downloading = null;
  setText($("csv"), "Download CSV");
}
