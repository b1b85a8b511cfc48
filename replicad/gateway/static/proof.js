// The record dialog's proof section: fetch the receipt, verify the displayed record and offer the files for download.

import { Problem, getText } from "./api.js";
import { areEqual, fromBase64, fromUtf8, requireCryptography, toUtf8 } from "./bytes.js";
import { entryOf } from "./cells.js";
import { MAX_TEXT_BYTES, VerificationError } from "./checkpoint.js";
import { payloadFields } from "./payload-fields.js";
import { MissingSignatures } from "./policy.js";
import { Verdict, actionButton, fileChooser, fingerprintOf, quoted, readFile } from "./proof-view.js";
import { ENCRYPTION_HEADER, ERASED_HEADER, verifyReceipt } from "./receipt.js";
import { isOwnField } from "./sources.js";
import { element, save } from "./text.js";

const HEADER_PREFIX = "@header.";
const STREAM_OF_ID = /^[a-z0-9._-]{1,64}(?=:)/;
const REASONS = new Map([
  [403, "your token is not allowed to fetch this receipt"],
  [410, "retention has deleted this record, so its receipt is available only from an archive"],
  [503, "issuing a receipt requires the master and a majority of the nodes"],
]);

let ownPolicy = null; // user-selected policy file; applies to all records until the page is reloaded

/** Render the proof for a /v1/records record into `container`. `signal` aborts the requests. */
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
        "Anyone can verify these files offline with verify.html. ",
        "They must obtain the policy and verify.html from a source they trust.",
      ),
    );
  }

  /** Verify the record and show the result, unless a newer check has superseded this one. */
  async check() {
    this.#checking.abort();
    this.#checking = new AbortController();
    const signal = AbortSignal.any([this.#closed, this.#checking.signal]);
    this.#verdict.show("checking", "Requesting a signed receipt for this record.");
    this.#trust.replaceChildren(...trustText());
    this.#fingerprint.replaceChildren();
    this.#forget.hidden = ownPolicy === null;
    try {
      // Fetch the files first, so that they can be saved even if this browser cannot verify them.
      const evidence = await this.#collect(signal);
      await requireCryptography();
      const fingerprint = await fingerprintOf(evidence.policy);
      signal.throwIfAborted();
      this.#fingerprint.replaceChildren(...fingerprint);
      const verified = await this.#verify(evidence, signal);
      requireSameRecord(this.#record, verified);
      signal.throwIfAborted();
      const policy = ownPolicy ? "your policy" : "the gateway's policy";
      if (this.#record.erased) {
        const proved = `Under ${policy}, the log contains a record with this ID, author and arrival time.`;
        this.#verdict.showVerified(verified, `${proved} It is marked as erased, which a receipt cannot confirm.`);
        return;
      }
      const except = entryOf(this.#record).extracted.size ? ". The extracted fields are not verified" : "";
      const parts = `the ID, author, arrival time, payload, headers and fields shown${except}`;
      this.#verdict.showVerified(verified, `Under ${policy}, the log contains this record with exactly ${parts}.`);
    } catch (error) {
      if (!signal.aborted) this.#verdict.showError(explained(error));
    }
  }

  /** Verify the receipt. As in the CLI, an outdated or overly strict policy is inconclusive rather than a failure. */
  async #verify(evidence, signal) {
    try {
      return await verifyReceipt(evidence);
    } catch (error) {
      if (!ownPolicy || !(error instanceof MissingSignatures)) throw error;
      const policy = toUtf8(await getText("v1/policy", {}, signal));
      requireSameRecord(this.#record, await verifyReceipt({ ...evidence, policy }));
      throw new Error(
        "the receipt is missing signatures that your policy requires. A node may be down, the cluster's keys or " +
          "nodes may have changed, or the receipt may be forged. Accept a newer policy only from someone you trust",
      );
    }
  }

  #usePolicy(file) {
    ownPolicy = file;
    this.check();
  }

  /** Return the arguments for verifyReceipt(), and offer the same bytes for download. */
  async #collect(signal) {
    const { offset, headers, erased } = this.#record;
    const payload = fromBase64(this.#record.payload);
    // verifyReceipt() would interpret null as "do not check".
    if (payload === null || !headers) throw new VerificationError("record", "the gateway returned a malformed record");
    this.#downloads.payload.offer(erased ? null : payload);
    this.#downloads.headers.offer(erased ? null : `${JSON.stringify(headers, null, 2)}\n`);
    this.#downloads.receipt.offer(null);
    this.#downloads.policy.offer(null);
    const [receipt, policy] = await Promise.all([
      // all_voters also satisfies stricter policies. The master waits at most two seconds for an unavailable voter.
      getText("v1/receipts", { offset, all_voters: true }, signal).then(toUtf8),
      ownPolicy?.bytes ?? getText("v1/policy", {}, signal).then(toUtf8),
    ]);
    signal.throwIfAborted();
    this.#downloads.receipt.offer(receipt);
    this.#downloads.policy.offer(policy);
    return erased ? { receipt, policy } : { receipt, policy, payload, headers };
  }
}

/** A download button that is disabled until its content is available. */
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

/** Throw VerificationError unless the receipt matches this record. A valid receipt for another is not enough. */
function requireSameRecord(record, verified) {
  const { offset, epoch, id, author, time } = verified;
  const { headers, payload } = record.erased ? erasedContent(record) : verified;
  const encrypted = Object.hasOwn(headers, ENCRYPTION_HEADER);
  // Check the fields that the gateway derives too, since the dialog displays `text` instead of the payload.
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

/** Return an erased record's empty content. Throws VerificationError if the marker is being used to show other content. */
function erasedContent({ headers, payload, extracted_names: extractedNames }) {
  if (payload !== "" || extractedNames.length) throw differsIn("payload");
  if (Object.keys(headers).length !== 1 || !/^[0-9a-f]{136}$/.test(headers[ERASED_HEADER])) throw differsIn("headers");
  return { headers, payload: new Uint8Array() };
}

/** Check that the ID, author, stream and headers repeated in `fields` match the verified record. */
function requireSameOwnFields({ id, author, stream, headers, fields }) {
  const shown = new Map(fields);
  const proved = new Map(Object.entries({ "@id": [id], "@author": [author], "@stream": stream ? [stream] : [] }));
  for (const [key, value] of Object.entries(headers)) {
    proved.set(HEADER_PREFIX + key, [value]);
    // Each header also appears as an unprefixed field, to which the payload can add values.
    if (!isOwnField(key) && !shown.get(key)?.includes(value)) throw differsIn(HEADER_PREFIX + key);
  }
  const shownHeaders = [...shown.keys()].filter((name) => name.startsWith(HEADER_PREFIX));
  for (const name of [...proved.keys(), ...shownHeaders]) {
    if (!areEqual(shown.get(name) ?? [], proved.get(name) ?? [])) throw differsIn(name);
  }
}

/** Check that the remaining fields match the record's headers and the payloadFields() result. */
export function requireSameClaims(record, inPayload) {
  const { headers, fields, extracted_names: extractedNames } = record;
  const shown = new Map(fields);
  // Extracted fields are exempt, so a gateway must not be able to apply that label to a field that can be verified.
  for (const name of new Set(extractedNames)) {
    if (isOwnField(name) || Object.hasOwn(headers, name) || inPayload.has(name)) throw differsIn(name);
    shown.delete(name);
  }
  const mayLackFields = record.has_more_fields || shown.get("@unparsed")?.[0] === "true"; // the dialog says so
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
  return new VerificationError("record", `the displayed record differs from its receipt in ${JSON.stringify(field)}`);
}

function trustText() {
  if (ownPolicy) {
    return [
      element("strong", "", "Using your policy file ", quoted(ownPolicy.name), ". "),
      "This page still comes from the gateway. To rule out tampering by its operator, use a trusted verify.html.",
    ];
  }
  return [
    element("strong", "", "This check cannot detect tampering by the gateway's operator. "),
    "The record, this page and the policy that lists the trusted keys all come from the same gateway.",
  ];
}

/** Add an explanation of why a failed request prevents verification. */
function explained(error) {
  const reason = error instanceof Problem && REASONS.get(error.status);
  return reason ? new Error(`${reason} (${error.message})`) : error;
}
