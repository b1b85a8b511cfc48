// The proof in a record's view: get the receipt, check it against the record that is shown, and offer the files.

import { Problem, getText } from "./api.js";
import { areEqual, fromBase64, fromUtf8, requireCryptography, toUtf8 } from "./bytes.js";
import { MAX_TEXT_BYTES, Refusal } from "./checkpoint.js";
import { payloadFields } from "./payload-fields.js";
import { MissingSignatures } from "./policy.js";
import { Verdict, actionButton, fileChooser, fingerprintOf, quoted, readFile } from "./proof-view.js";
import { ENCRYPTION_HEADER, verifyReceipt } from "./receipt.js";
import { isOwnField } from "./sources.js";
import { element, save } from "./text.js";

const HEADER_PREFIX = "@header.";
const STREAM_OF_ID = /^[a-z0-9._-]{1,64}(?=:)/;
const REASONS = new Map([
  [403, "your token may not get this receipt"],
  [410, "the log has dropped this record, so only an archive can give its receipt"],
  [503, "a receipt needs the master and a majority of the nodes"],
]);

let ownPolicy = null; // the file that the reader has chosen; it applies to all records until the page is loaded again

/** Fill a container with the proof of a record from /v1/records. `signal` ends its requests. */
export function showProof(container, record, signal) {
  const view = new ProofView(record, signal);
  container.replaceChildren(view.element);
  return view.check();
}

class ProofView {
  #record;
  #closed;
  #checking = new AbortController();
  #verdict = new Verdict();
  #trust = element("p", "");
  #fingerprint = element("p", "proof-note");
  #again = actionButton("Check again", () => this.check());
  #forget = actionButton("Use the gateway's policy", () => {
    this.#again.focus(); // this button disappears
    this.#usePolicy(null);
  });
  #downloads;

  constructor(record, closed) {
    this.#record = record;
    this.#closed = closed;
    this.#downloads = {
      receipt: new Download("Receipt", `record-${record.offset}.tlog-proof`),
      payload: new Download("Payload", `record-${record.offset}.bin`),
      headers: new Download("Headers", `record-${record.offset}.headers.json`),
      policy: new Download("Policy", "log.policy"),
    };
    const chooser = fileChooser("Use my own policy…", (file) => this.#usePolicy(readFile(file, MAX_TEXT_BYTES)));
    const actions = element("div", "proof-actions", ...chooser, this.#forget, this.#again);
    const verifier = element("a", "", "verify.html");
    verifier.href = "verify.html";
    verifier.download = "verify.html";
    const buttons = Object.values(this.#downloads).map((download) => download.button);
    this.element = element(
      "div",
      "proof",
      element("h3", "", "Proof"),
      ...this.#verdict.elements,
      element("div", "proof-trust", this.#trust, this.#fingerprint, actions),
      element("h4", "", "Download the evidence"),
      element("div", "proof-actions proof-downloads", ...buttons, verifier),
      element(
        "p",
        "proof-note",
        "Anyone can check these files with verify.html, without a network. ",
        "They must get the policy and verify.html from somebody whom they trust.",
      ),
    );
  }

  /** Check the record, and show the outcome unless a newer check has begun. */
  async check() {
    this.#checking.abort();
    this.#checking = new AbortController();
    const signal = AbortSignal.any([this.#closed, this.#checking.signal]);
    this.#verdict.show("checking", "The nodes sign a receipt for this record.");
    this.#trust.replaceChildren(...trustText());
    this.#fingerprint.replaceChildren();
    this.#forget.hidden = ownPolicy === null;
    try {
      // The files come first: a browser that cannot check them can still save them.
      const evidence = await this.#collect(signal);
      await requireCryptography();
      const fingerprint = await fingerprintOf(evidence.policy);
      signal.throwIfAborted();
      this.#fingerprint.replaceChildren(...fingerprint);
      const verified = await this.#verify(evidence, signal);
      requireSameRecord(this.#record, verified);
      signal.throwIfAborted();
      const policy = ownPolicy ? "your policy" : "the gateway's policy";
      const parts = "this id, author, time of arrival and payload, and these headers and fields";
      this.#verdict.showProved(verified, `By ${policy}, the log has this record with exactly ${parts}.`);
    } catch (error) {
      if (!signal.aborted) this.#verdict.showError(explained(error));
    }
  }

  /** Verify the receipt. As for the command line, a policy that is only outdated or too strict refutes nothing. */
  async #verify(evidence, signal) {
    try {
      return await verifyReceipt(evidence);
    } catch (error) {
      if (!ownPolicy || !(error instanceof MissingSignatures)) throw error;
      const policy = toUtf8(await getText("v1/policy", {}, signal));
      requireSameRecord(this.#record, await verifyReceipt({ ...evidence, policy }));
      throw new Error(
        "the receipt lacks signatures that your policy requires. A node may be down, the cluster's keys or nodes may " +
          "have changed, or the receipt is forged. Take a newer policy only from somebody whom you trust",
      );
    }
  }

  #usePolicy(file) {
    ownPolicy = file;
    this.check();
  }

  /** Return the arguments for verifyReceipt(), and offer the same bytes for download. */
  async #collect(signal) {
    const { offset, headers } = this.#record;
    const payload = fromBase64(this.#record.payload);
    // verifyReceipt() would take null for "do not check".
    if (payload === null || !headers) throw new Refusal("record", "the gateway has sent a malformed record");
    this.#downloads.payload.offer(payload);
    this.#downloads.headers.offer(`${JSON.stringify(headers, null, 2)}\n`);
    this.#downloads.receipt.offer(null);
    this.#downloads.policy.offer(null);
    const [receipt, policy] = await Promise.all([
      // With all voters, it also meets a stricter policy. The master waits at most two seconds for one that is down.
      getText("v1/receipts", { offset, all_voters: true }, signal).then(toUtf8),
      ownPolicy?.bytes ?? getText("v1/policy", {}, signal).then(toUtf8),
    ]);
    signal.throwIfAborted();
    this.#downloads.receipt.offer(receipt);
    this.#downloads.policy.offer(policy);
    return { receipt, policy, payload, headers };
  }
}

/** A button that saves a file, and is disabled while there is none. */
class Download {
  #content;

  constructor(label, fileName) {
    this.button = actionButton(label, () => save(fileName, [this.#content]));
    this.button.title = `Download ${fileName}`;
    this.offer(null);
  }

  offer(content) {
    this.#content = content;
    this.button.disabled = content === null;
  }
}

/** Throw Refusal unless the receipt is that of this record. A true receipt of another one proves nothing here. */
function requireSameRecord(record, { offset, epoch, id, author, time, headers, payload }) {
  const encrypted = Object.hasOwn(headers, ENCRYPTION_HEADER);
  // The gateway derives these fields, and the view shows its `text` in place of the payload.
  const text = encrypted ? null : fromUtf8(payload);
  const stream = STREAM_OF_ID.exec(id)?.[0] ?? "";
  for (const [field, proved] of Object.entries({ offset, epoch, id, author, time, stream, encrypted, text })) {
    if ((record[field] ?? null) !== proved) throw differsIn(field);
  }
  for (const [name, values] of record.fields) {
    if (!values.length) throw differsIn(name); // the view would show the name
  }
  requireSameOwnFields(record);
  requireSameClaims(record, encrypted ? new Map() : payloadFields(payload));
}

/** The same for the copies of a proved record's id, author, stream and headers in its `fields`. */
function requireSameOwnFields({ id, author, stream, headers, fields }) {
  const shown = new Map(fields);
  const proved = new Map(Object.entries({ "@id": [id], "@author": [author], "@stream": stream ? [stream] : [] }));
  for (const [key, value] of Object.entries(headers)) {
    proved.set(HEADER_PREFIX + key, [value]);
    // A header is also a field without the prefix, to which the payload can add values.
    if (!isOwnField(key) && !shown.get(key)?.includes(value)) throw differsIn(HEADER_PREFIX + key);
  }
  const shownHeaders = [...shown.keys()].filter((name) => name.startsWith(HEADER_PREFIX));
  for (const name of [...proved.keys(), ...shownHeaders]) {
    if (!areEqual(shown.get(name) ?? [], proved.get(name) ?? [])) throw differsIn(name);
  }
}

/** The same for its other fields, which must be those of its headers and of payloadFields(). */
export function requireSameClaims({ headers, fields }, inPayload) {
  const shown = new Map(fields);
  const mayLackFields = shown.get("@unparsed")?.[0] === "true"; // the view says so
  for (const name of new Set([...shown.keys(), ...inPayload.keys()])) {
    if (isOwnField(name)) continue;
    const values = shown.get(name) ?? [];
    const ofHeader = Object.hasOwn(headers, name) ? [headers[name]] : [];
    if (mayLackFields && areEqual(values, ofHeader)) continue;
    const ofPayload = inPayload.get(name) ?? new Set();
    const proved = [...ofHeader.filter((value) => !ofPayload.has(value)), ...ofPayload];
    if (!areEqual(values, proved)) throw differsIn(name);
  }
}

function differsIn(field) {
  return new Refusal("record", `the record that is shown differs from its receipt in ${JSON.stringify(field)}`);
}

function trustText() {
  if (ownPolicy) {
    return [
      element("strong", "", "The policy is your file ", quoted(ownPolicy.name), ". "),
      "This page still comes from the gateway. To rule out its operator, use a verify.html that you trust.",
    ];
  }
  return [
    element("strong", "", "This check proves nothing against the gateway's operator. "),
    "The policy, which lists the keys to trust, comes from the same gateway as the record, and so does this page.",
  ];
}

/** Return an error that says what a failed request means for the proof. */
function explained(error) {
  const reason = error instanceof Problem && REASONS.get(error.status);
  return reason ? new Error(`${reason} (${error.message})`) : error;
}
