// Turn values into text, and put it on the page. The page never interprets text as HTML.

// Characters that are invisible, look like a space, or reorder or break the text around them. Not among them are tab,
// newline, the space, the wide space of East Asia, and the selector that gives an emoji its colours.
const HARMLESS = /[\t\n \u3000]|(?<=\p{Extended_Pictographic})\ufe0f/u;
const UNSEEN = /[\p{Cc}\p{Cf}\p{Cs}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;
const HIDDEN = new RegExp(`(?!${HARMLESS.source})${UNSEEN.source}`, "gu");
const UNITS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000]];
const NUMBERS = new Intl.NumberFormat("en-US");

export const $ = (id) => document.getElementById(id);

/** Set the text of an element if it differs: a change ends a selection, and a screen reader may announce it. */
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** Return a new element with these texts and elements in it. */
export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

const hex = (value, digits) => value.toString(16).padStart(digits, "0");
const codePoint = (character) => `‹U+${hex(character.codePointAt(0), 4).toUpperCase()}›`;

/** Return untrusted text with the code points of its hidden characters in their place. */
export const visible = (text) => text.replace(HIDDEN, codePoint);

/** The same, for text that must stay on one line. */
export const oneLine = (text) => visible(text).replace(/[\t\n]/g, codePoint);

const spaceSign = (character) => (character === " " ? "␣" : codePoint(character));

/** Return a value with a sign for white space at its ends. Otherwise "admin " could pose as "admin". */
export const withVisibleEnds = (value) => value.replace(/^\s|\s$/g, spaceSign);

/** The same for a value on one line, where a browser shows any run of white space as one space. */
export const withVisibleSpaces = (value) => withVisibleEnds(value).replace(/[\t\n]|(?<= ) /g, spaceSign);

export const numberText = (value) => (value === null ? "–" : NUMBERS.format(value));

export const countText = (count, noun) => `${numberText(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;

export function durationText(ms) {
  if (ms === null) return "–";
  const [unit, unitMs] = UNITS.find(([, each]) => ms >= 2 * each) ?? ["s", 1000];
  return `${Math.floor(ms / unitMs)} ${unit}`;
}

/** Return bytes as lines with their position, their values, and those that are printable ASCII. */
export function hexDump(bytes, width) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += width) {
    const line = [...bytes.subarray(start, start + width)];
    const ascii = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${hex(start, 6)}  ${line.map((byte) => hex(byte, 2)).join(" ").padEnd(3 * width)} ${ascii}`);
  }
  return lines.join("\n");
}

/** Let the browser save a file with these parts. */
export function save(name, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(element("a", ""), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
