// Components shared by the record dialog and verify.html: the verification result and file pickers.

import { sha256, toHex } from "./bytes.js";
import { VerificationError } from "./checkpoint.js";
import { ENCRYPTION_HEADER, isoTime } from "./receipt.js";
import { element, oneLine } from "./text.js";

const HEADLINES = {
  waiting: "Nothing verified yet",
  checking: "Checking…",
  proved: "Verified",
  partly: "Partially verified",
  refused: "NOT verified",
  unchecked: "Could not check",
};

/** Wrap untrusted text so that it cannot be mistaken for UI text or reorder the text around it. */
export const quoted = (text) => element("bdi", "proof-value", oneLine(text));

/** Displays a verification result and its details. Each call replaces the previous content. */
export class Verdict {
  #banner = element("div", "proof-verdict");
  #details = element("div", "proof-details");
  elements = [this.#banner, this.#details];

  constructor() {
    this.#banner.setAttribute("role", "status");
  }

  /** Show an outcome, which must be a key of HEADLINES. */
  show(outcome, sentence, ...details) {
    const symbol = element("span", "proof-symbol");
    symbol.setAttribute("aria-hidden", "true");
    this.#banner.dataset.outcome = outcome;
    this.#banner.replaceChildren(symbol, element("p", "", element("strong", "", HEADLINES[outcome]), " ", sentence));
    this.#details.replaceChildren(...details);
  }

  /** Show why verification did not succeed. Only a VerificationError implies anything about the receipt. */
  showError(error) {
    const reason = oneLine(error.message).replace(/^[a-z]+ /, capitalized).replace(/\.?$/, ".");
    if (error instanceof VerificationError) {
      this.show("refused", reason, element("p", "proof-note", "Failed check: ", quoted(error.check)));
    } else {
      this.show("unchecked", reason, element("p", "proof-note", "This does not show whether the record is genuine."));
    }
  }

  /** Show a verifyReceipt() result. `moreFacts` contains additional rows, keyed by label. */
  showVerified(verified, sentence, moreFacts = {}) {
    const facts = element("dl", "proof-facts");
    for (const [name, parts] of Object.entries({ ...factsOf(verified), ...moreFacts })) {
      facts.append(element("dt", "", name), element("dd", "", ...parts));
    }
    const limits = element(
      "p",
      "proof-note",
      "A receipt does not prove that the content is true, that every event was logged, or that the record is still ",
      "retained. The author and arrival time are as recorded by the cluster.",
    );
    if (verified.headers?.[ENCRYPTION_HEADER] !== undefined) {
      limits.append(" The payload is encrypted, so its plaintext is not verified.");
    }
    const isComplete = verified.payload !== null && verified.headers !== null;
    this.show(isComplete ? "proved" : "partly", sentence, facts, limits);
  }
}

const capitalized = (word) => word[0].toUpperCase() + word.slice(1);

/** Format an isoTime() string for display. */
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

/** Render a policy's fingerprint, with the digits grouped so that they are easy to read aloud. */
export async function fingerprintOf(policy) {
  const digits = toHex(await sha256(policy));
  const groups = digits.match(/.{8}/g).map((group) => element("span", "", group));
  return ["Policy fingerprint (SHA-256): ", element("span", "proof-fingerprint", ...groups)];
}

export function actionButton(label, action) {
  const button = element("button", "", label);
  button.type = "button";
  button.addEventListener("click", () => action());
  return button;
}

/** Return a file picker button and its hidden input. The selected files are passed to `use`. */
export function fileChooser(label, use, { multiple = false } = {}) {
  const input = element("input", "");
  input.type = "file";
  input.multiple = multiple;
  input.hidden = true;
  input.addEventListener("change", () => {
    const files = [...input.files];
    input.value = ""; // otherwise, reselecting the same file after editing it would not fire an event
    if (files.length) use(...files);
  });
  // Prevent an enclosing dialog from treating this as its own cancel event.
  input.addEventListener("cancel", (event) => event.stopPropagation());
  return [actionButton(label, () => input.click()), input];
}

/**
 * Start reading a file. Return its `name`, the `blob` itself and a promise for its `bytes`.
 * At most `maxBytes` + 1 bytes are read, which is enough for the caller to detect an oversized file.
 */
export function readFile(file, maxBytes) {
  async function read() {
    try {
      const part = file.size > maxBytes ? file.slice(0, maxBytes + 1) : file;
      return new Uint8Array(await part.arrayBuffer());
    } catch {
      throw new Error("the browser cannot read a selected file; select it again");
    }
  }
  const bytes = read();
  bytes.catch(() => {}); // reported later, when verification awaits the file
  return { name: file.name, blob: file, bytes };
}
