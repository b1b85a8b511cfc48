// Text formatting and DOM helpers. The UI never interprets strings as HTML.

// Characters that are invisible, resemble a space, or reorder or break the surrounding text. Tab, newline, space, the
// ideographic space and the emoji variation selector are exempt.
const HARMLESS = /[\t\n \u3000]|(?<=\p{Extended_Pictographic})\ufe0f/u;
const UNSEEN = /[\p{Cc}\p{Cf}\p{Cs}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;
const HIDDEN = new RegExp(`(?!${HARMLESS.source})${UNSEEN.source}`, "gu");
const UNITS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000]];
const NUMBERS = new Intl.NumberFormat("en-US");

export const $ = (id) => document.getElementById(id);

/** Set an element's text only if it changed, since updates clear the selection and may trigger screen readers. */
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** Create an element with the given class and children. */
export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

const hex = (value, digits) => value.toString(16).padStart(digits, "0");
const codePoint = (character) => `‹U+${hex(character.codePointAt(0), 4).toUpperCase()}›`;

/** Replace hidden characters in untrusted text with their code points. */
export const visible = (text) => text.replace(HIDDEN, codePoint);

/** Like visible(), but also escape tabs and newlines. */
export const oneLine = (text) => visible(text).replace(/[\t\n]/g, codePoint);

const spaceSign = (character) => (character === " " ? "␣" : codePoint(character));

/** Make leading and trailing whitespace visible, so that "admin " cannot pose as "admin". */
export const withVisibleEnds = (value) => value.replace(/^\s|\s$/g, spaceSign);

/** Like withVisibleEnds(), but also reveal inner whitespace that the browser would collapse. */
export const withVisibleSpaces = (value) => withVisibleEnds(value).replace(/[\t\n]|(?<= ) /g, spaceSign);

export const numberText = (value) => (value === null ? "–" : NUMBERS.format(value));

export const countText = (count, noun) => `${numberText(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;

export const progressText = (activity, part) => `${activity}… ${Math.floor(100 * part)}%`;

/** Group the digits of a decimal string, which a Number might round. */
export const decimalText = (text) => text.replace(/\d+/, (digits) => numberText(BigInt(digits)));

export function durationText(ms) {
  if (ms === null) return "–";
  const [unit, unitMs] = UNITS.find(([, each]) => ms >= 2 * each) ?? ["s", 1000];
  return `${Math.floor(ms / unitMs)} ${unit}`;
}

/** Format bytes as a hex dump with offsets and an ASCII column. */
export function hexDump(bytes, width) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += width) {
    const line = [...bytes.subarray(start, start + width)];
    const ascii = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${hex(start, 6)}  ${line.map((byte) => hex(byte, 2)).join(" ").padEnd(3 * width)} ${ascii}`);
  }
  return lines.join("\n");
}

/** Download the concatenated parts as a file. */
export function save(name, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(element("a", ""), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
