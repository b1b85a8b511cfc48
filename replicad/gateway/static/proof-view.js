// What the record's view and verify.html share: the verdict, what is proved, and the choice of a file.

import { sha256, toHex } from "./bytes.js";
import { Refusal } from "./checkpoint.js";
import { ENCRYPTION_HEADER, isoTime } from "./receipt.js";
import { element, oneLine } from "./text.js";

const HEADLINES = {
  waiting: "Nothing is checked yet",
  checking: "Checking…",
  proved: "Proved",
  partly: "Proved only in part",
  refused: "NOT proved",
  unchecked: "Could not check",
};

/** Return an element with untrusted text, which cannot pass for the page's own words or reorder them. */
export const quoted = (text) => element("bdi", "proof-value", oneLine(text));

/** The outcome of a check, and its details. Each call replaces all that was shown before. */
export class Verdict {
  #banner = element("div", "proof-verdict");
  #details = element("div", "proof-details");
  elements = [this.#banner, this.#details];

  constructor() {
    this.#banner.setAttribute("role", "status");
  }

  /** Show an outcome of HEADLINES. */
  show(outcome, sentence, ...details) {
    const symbol = element("span", "proof-symbol");
    symbol.setAttribute("aria-hidden", "true");
    this.#banner.dataset.outcome = outcome;
    this.#banner.replaceChildren(symbol, element("p", "", element("strong", "", HEADLINES[outcome]), " ", sentence));
    this.#details.replaceChildren(...details);
  }

  /** Show why there is no proof. Only a Refusal says something about the receipt. */
  showError(error) {
    const reason = oneLine(error.message).replace(/^[a-z]+ /, capitalized).replace(/\.?$/, ".");
    if (error instanceof Refusal) {
      this.show("refused", reason, element("p", "proof-note", "The check that failed: ", quoted(error.check)));
    } else {
      this.show("unchecked", reason, element("p", "proof-note", "This says nothing for or against the record."));
    }
  }

  /** Show a result of verifyReceipt(), with more rows of facts by their names. */
  showProved(verified, sentence, moreFacts = {}) {
    const facts = element("dl", "proof-facts");
    for (const [name, parts] of Object.entries({ ...factsOf(verified), ...moreFacts })) {
      facts.append(element("dt", "", name), element("dd", "", ...parts));
    }
    const limits = element(
      "p",
      "proof-note",
      "A receipt does not prove that the content is true, that the log has all events, or that the record is kept. ",
      "Author and time of arrival are as the cluster has recorded them.",
    );
    if (verified.headers?.[ENCRYPTION_HEADER] !== undefined) {
      limits.append(" The payload is encrypted, and its plain text is not proved.");
    }
    const isComplete = verified.payload !== null && verified.headers !== null;
    this.show(isComplete ? "proved" : "partly", sentence, facts, limits);
  }
}

const capitalized = (word) => word[0].toUpperCase() + word.slice(1);

/** Return a time of isoTime() for people. */
export const utcText = (time) => time.replace("T", " ").replace("Z", " UTC");

function factsOf({ origin, offset, cosigners, nodes }) {
  const onDisk = [`${cosigners.size} of ${nodes} nodes`];
  if (cosigners.size > 0) {
    const latestS = [...cosigners.values()].reduce((latest, timeS) => (timeS > latest ? timeS : latest));
    const time = utcText(isoTime(latestS * 1000n)).replace(".000", "");
    onDisk.push(" (", quoted([...cosigners.keys()].join(", ")), `), by ${time}`);
  }
  return { "In the log": [quoted(origin), ` at offset ${offset}`], "Stored on": onDisk };
}

/** Return the texts and elements that show a policy's fingerprint. It is in groups, so that one can read it aloud. */
export async function fingerprintOf(policy) {
  const digits = toHex(await sha256(policy));
  const groups = digits.match(/.{8}/g).map((group) => element("span", "", group));
  return ["The policy's fingerprint (SHA-256): ", element("span", "proof-fingerprint", ...groups)];
}

export function actionButton(label, action) {
  const button = element("button", "", label);
  button.type = "button";
  button.addEventListener("click", () => action());
  return button;
}

/** Return a button that lets the reader choose files, the arguments of `use`, and its hidden input. */
export function fileChooser(label, use, { multiple = false } = {}) {
  const input = element("input", "");
  input.type = "file";
  input.multiple = multiple;
  input.hidden = true;
  input.addEventListener("change", () => {
    const files = [...input.files];
    input.value = ""; // or the browser would not report it if the reader edits the file and chooses it again
    if (files.length) use(...files);
  });
  // A dialog around the input must not take this event for its own.
  input.addEventListener("cancel", (event) => event.stopPropagation());
  return [actionButton(label, () => input.click()), input];
}

/**
 * Begin to read a file. Return its `name`, and a promise of its `bytes`.
 * A file above `maxBytes` is cut one byte after that, so that the caller can see that it is too long.
 */
export function readFile(file, maxBytes) {
  async function read() {
    try {
      const part = file.size > maxBytes ? file.slice(0, maxBytes + 1) : file;
      return new Uint8Array(await part.arrayBuffer());
    } catch {
      throw new Error("the browser cannot read a file that you chose; choose it again");
    }
  }
  const bytes = read();
  bytes.catch(() => {}); // the check that needs the file reports the error
  return { name: file.name, bytes };
}
