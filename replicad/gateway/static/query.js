// A search as people type it, as the URL of this page has it, and as the gateway takes it.
//
// The URL has it after "#", which a browser sends to no server. It never has the token.

const QUOTED = String.raw`"(?:[^"\\]|\\.)*"`;
const TERM = new RegExp(String.raw`(${QUOTED}|[^\s=]+)(?:=(${QUOTED}|\S*))?`, "g");
const FIELDS = ["author", "id"]; // in quotes, these are the keys of headers
const WORD = /[\p{L}\p{N}][\p{L}\p{M}\p{N}]*/gu;
// What other search tools take as an operator. cli/listing.py has the same pattern.
const OPERATOR = /^(?:AND|OR|NOT|TO|&&)$|^[-+!(=~]|[*?<>|]|!=|[!)]$|~\d*$|(?:\d\.\d+|:[\da-fA-F]*)\/\d{1,3}$/;
const IN_QUOTES = new RegExp(`^${QUOTED}$`);

function unquoted(text) {
  try {
    return text.startsWith('"') ? JSON.parse(text) : text;
  } catch {
    return text.replace(/^"|"$/g, "");
  }
}

const quoted = (text) => (/^[^\s"=]+$/.test(text) && !OPERATOR.test(text) ? text : JSON.stringify(text));

/** Return the search in the URL: q, since and until; "" for a missing one. */
export function currentSearch() {
  const given = new URLSearchParams(location.hash.slice(1));
  return Object.fromEntries(["q", "since", "until"].map((name) => [name, given.get(name)?.trim() ?? ""]));
}

/** Change these parts of the search, and start it. The browser's back button returns to the search before. */
export function goTo(changes) {
  const hash = String(new URLSearchParams(Object.entries({ ...currentSearch(), ...changes }).filter(([, each]) => each)));
  if (hash !== location.hash.slice(1)) history.pushState(null, "", hash ? `#${hash}` : location.pathname);
  dispatchEvent(new Event("hashchange"));
}

export const headerTerm = (key, value) => `${FIELDS.includes(key) ? `"${key}"` : quoted(key)}=${quoted(value)}`;
export const authorTerm = (name) => `author=${quoted(name)}`;

/** Add KEY=VALUE to the search, in place of any other value of that key. */
export function narrow(term) {
  const [[, key]] = term.matchAll(TERM);
  const others = [...currentSearch().q.matchAll(TERM)].filter((each) => each[1] !== key || each[2] === undefined);
  goTo({ q: [...others.map(([text]) => text), term].join(" ") });
}

/** Return why the search would not do what it appears to ask; "" if it would. */
export function refusalOf(search) {
  const isOperator = (part) => part && !IN_QUOTES.test(part) && OPERATOR.test(part);
  const [term] = [...search.q.matchAll(TERM)].find(([, key, value]) => isOperator(key) || isOperator(value)) ?? [];
  if (!term) return "";
  const limits = "The search has no AND, OR, NOT, wildcards, comparisons or address ranges; a record must match all terms.";
  return `Cannot search for ${term} as written. ${limits} To find these words or this value, use quotes.`;
}

/** Return the times of a search as parameters of the gateway. */
export const timesOf = ({ since, until }) => Object.entries({ since, until }).filter(([, each]) => each);

/** Return all its filters as parameters of the gateway. */
export function filtersOf(search) {
  const terms = [...search.q.matchAll(TERM)].map(([, key, value]) => {
    if (value === undefined) return ["text", key.replace(/^"|"$/g, "")]; // a backslash is no escape here
    return FIELDS.includes(key) ? [key, unquoted(value)] : ["header", `${unquoted(key)}=${unquoted(value)}`];
  });
  return [...terms, ...timesOf(search), ["include_system", true]];
}

/** Return what to mark in the results: a pattern of the texts, or null, and the headers as KEY=VALUE. */
export function marksOf(filters) {
  const values = (wanted) => filters.filter(([name]) => name === wanted).map(([, value]) => value);
  const texts = values("text").map((text) => text.match(WORD)?.join(String.raw`(?:\\[nrt]|[^\p{L}\p{N}]){1,40}`));
  const any = texts.filter(Boolean).join("|");
  const words = any && new RegExp(String.raw`(?<=^|\\[nrt]|\[[\d;]*m|[^\p{L}\p{N}])(?:${any})(?![\p{L}\p{N}])`, "giu");
  return { words: words || null, headers: values("header") };
}

export const NO_MARKS = marksOf([]);
