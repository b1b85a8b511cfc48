// Heuristics that pick a record's most informative fields for the default columns and the summary.
//
// `fields` maps each name to its values. It comes from the gateway, so the UI and queries see the same fields. Any
// writer can make a record resemble a known source, but that only affects which fields are shown first.

export const SUMMARY = "@payload"; // column for content not shown elsewhere; in CSV, the whole payload

const MOST = 0.6; // fraction of records that must share a source or field for it to determine columns
const MIN_COLUMNS = 4; // for unrecognized JSON with enough fields
const MAX_COLUMNS = 6;
const CELL_CHARS = 60; // longer values are left to the summary column
const MESSAGES = ["MESSAGE", "message", "body", "msg"]; // used by journald, syslog-ng, OpenTelemetry and many loggers
const HOSTS = ["_HOSTNAME", "host.hostname", "HOST"]; // used by journald, syslog lines and syslog-ng

export const isSystem = (fields) => fields.get("@system")[0] === "true";
const hasAll = (...names) => (fields) => names.every((name) => fields.has(name));
const hasValue = (fields, name, pattern) => pattern.test(fields.get(name)?.[0] ?? "");

// The first source that fits is used. `details` selects the fields for the summary, and `withHost` adds a column for
// the host, whose field name depends on how the log was shipped.
const SOURCES = [
  {
    name: "replicad's audit records",
    fits: (fields) => isSystem(fields) && fields.has("event"),
    columns: ["@author", "event", "by"],
    details: /^(?!replicad:|token$)/,
  },
  {
    name: "replicad's other records",
    fits: isSystem,
    columns: ["@author", "replicad:type", "replicad:consumer"],
    details: /^(?!origin$|history$)/,
  },
  {
    name: "SSH",
    fits: (fields) => hasValue(fields, "event.action", /^ssh_/),
    withHost: true,
    columns: ["event.action", "event.outcome", "user.name", "source.ip"],
    details: /^source\.domain$/,
  },
  {
    name: "sudo",
    fits: (fields) => hasValue(fields, "event.action", /^sudo$/),
    withHost: true,
    columns: ["user.name", "USER", "event.outcome", "COMMAND"],
    details: /^event\.reason$/,
  },
  {
    name: "auditd",
    fits: (fields) => fields.has("type") && hasValue(fields, "event.id", /^\d+\.\d+:\d+$/),
    withHost: true,
    columns: ["event.id", "type", "auid", "exe"],
    details: /^(?!_|arch$)/,
  },
  {
    name: "access log",
    fits: hasAll("http.response.status_code", "url.original"),
    columns: ["source.ip", "http.request.method", "url.original", "http.response.status_code"],
    details: /^(?:user\.name|(?:source|url)\.domain|user_agent\.original|http\.request\.referrer)$/,
  },
  {
    name: "journal",
    fits: (fields) => fields.has("__CURSOR") || fields.has("__REALTIME_TIMESTAMP"),
    columns: ["_HOSTNAME", "SYSLOG_IDENTIFIER", "PRIORITY"],
    details: /^(?:MESSAGE|_SYSTEMD_UNIT)$/,
  },
  {
    name: "Kubernetes",
    fits: hasAll("auditID", "verb"),
    columns: ["user.username", "verb", "objectRef.resource", "objectRef.name", "responseStatus.code"],
    details: /^(?:impersonatedUser\.username|objectRef\.(?:namespace|subresource)|sourceIPs|requestURI|stage)$/,
  },
  {
    name: "CloudTrail",
    fits: hasAll("eventSource", "eventName"),
    columns: ["userIdentity.arn", "eventName", "errorCode", "sourceIPAddress"],
    details: /^(?:errorMessage|responseElements\.ConsoleLogin|requestParameters\.|eventSource|userIdentity\.invokedBy)/,
  },
  {
    name: "OpenTelemetry",
    fits: (fields) => fields.has("resource.service.name") || fields.has("severity_number"),
    columns: ["resource.service.name", "severity_text"],
    details: /^(?:body|attributes)\.|^event_name$/,
  },
  {
    name: "Python logging",
    fits: hasAll("@header.logger", "@header.level"),
    columns: ["level", "logger"],
    details: /^/,
  },
  {
    name: "syslog",
    fits: (fields) => hasValue(fields, "@format", /^syslog$/),
    withHost: true,
    columns: ["process.name"],
    details: /^(?!process\.pid$|log\.syslog\.\w+\.code$)/,
  },
];
const UNKNOWN = { columns: [], details: /^/ };

// Typical audit attributes. Each pattern matches the end of a field name converted to lowercase, space-separated words.
const WHO = /\b(?:user|username|actor|principal|account|subject|who)(?: name| id| email)?$/;
const WHAT = /\b(?:action|event|verb|operation|op|method|activity)(?: name| type)?$|^(?:type|kind)$/;
const RESULT = /\b(?:outcome|result|status|success|succeeded|ok|failed|allowed|decision|error)(?: code)?$/;
const TARGET = /\b(?:target|object|resource|path|url|uri)(?: name| id)?$/;
const WHERE = /\b(?:ip|ips|addr|address|src|host|hostname)$/;
const LEVEL = /\b(?:level|severity)$/;
const WHY = /\b(?:details?|reason|description|error message)$/;
const ROLES = [WHO, WHAT, RESULT, TARGET, WHERE, LEVEL];
const SUCCESS = /^(?:success|succeeded|ok|allow|allowed|accepted)$/i;
const FAILURE = /^(?:fail|failed|failure|error|deny|denied|forbidden|rejected)$|^AccessDenied|UnauthorizedOperation$/i;
const BOOKKEEPING = /\b(?:time|timestamp|ts|uuid)$|^(?:event |request |trace |span )?id$/;
const OWN_FIELD =
  /^@(?:header\.|(?:author|id|stream|format|(?:maybe_)?program|arrays|assumed_year|(?:line_)?time|event_time|system|encrypted|erased|oversized|unparsed|undated)$)/;

/** Return whether this is a built-in field set by the node. */
export const isOwnField = (name) => OWN_FIELD.test(name);

/** Return whether a value indicates a failure. */
export const isFailure = (value) => FAILURE.test(value);

/** Return whether a field can be a column. @offset and @payload have special meanings in CSV. */
export const canBeColumn = (name) => !["", "@offset", SUMMARY].includes(name);

/** Return the name of the record's message field, if any. */
export const messageField = (fields) => MESSAGES.find((name) => fields.get(name)?.[0]);

const sourceOf = (fields) => SOURCES.find((source) => source.fits(fields)) ?? UNKNOWN;
const wordsOf = (name) => name.replace(/([a-z])([A-Z])/g, "$1 $2").replace(/[._-]+/g, " ").toLowerCase();

function roleOf(name, values) {
  const words = wordsOf(name);
  const role = [BOOKKEEPING, WHY, ...ROLES].find((pattern) => pattern.test(words));
  return role ?? (values.some((value) => SUCCESS.test(value) || isFailure(value)) ? RESULT : null);
}

/** Return the field names for a record's summary, most informative first. */
export function summaryFields(fields) {
  const source = sourceOf(fields);
  const details = [...fields.keys()].filter((name) => !isOwnField(name) && source.details.test(name));
  const roles = new Map(details.map((name) => [name, roleOf(name, fields.get(name))]));
  const ranked = [...ROLES, WHY, null].flatMap((role) => details.filter((name) => roles.get(name) === role));
  const names = [...source.columns.filter((name) => fields.has(name)), ...ranked];
  return names.length ? names : details;
}

/** Return the default columns for records with these fields. */
export function defaultColumns(sample) {
  const isUsual = (fits) => sample.filter(fits).length > MOST * sample.length;
  const usual = SOURCES.find((source) => isUsual(source.fits));
  const host = usual?.withHost && HOSTS.find((name) => isUsual(hasAll(name)));
  const columns = [...(host ? [host] : []), ...(usual?.columns ?? guessedColumns(sample))];
  const streams = new Set(sample.map((fields) => fields.get("@stream")?.[0]));
  return [...(streams.size > 1 ? ["@stream"] : []), ...(columns.length ? columns : ["@author"]), SUMMARY];
}

/** Pick one field for each of the ROLES, then fill the remaining columns with low-cardinality fields. */
function guessedColumns(sample) {
  const candidates = commonFields(sample).sort((first, second) => first.groups - second.groups);
  const chosen = ROLES.map((role) => candidates.find((field) => field.role === role)).filter(Boolean);
  const hasResult = chosen.some((field) => field.role === RESULT);
  const others = candidates.filter((field) => !chosen.includes(field));
  const room = Math.max(0, (hasResult ? MIN_COLUMNS : MAX_COLUMNS) - chosen.length);
  return [...chosen, ...others.slice(0, room)].map((field) => field.name);
}

/** Return the short fields that most records have, as { name, role, groups }. */
function commonFields(sample) {
  const valuesByName = new Map();
  for (const fields of sample) {
    for (const [name, [value]] of fields) {
      if (!valuesByName.has(name)) valuesByName.set(name, []);
      if (value.length <= CELL_CHARS) valuesByName.get(name).push(value);
    }
  }
  const common = [];
  for (const [name, values] of valuesByName) {
    if (values.length <= MOST * sample.length) continue;
    const role = roleOf(name, values);
    if (isOwnField(name) || !canBeColumn(name) || MESSAGES.includes(name) || role === BOOKKEEPING) continue;
    const different = new Set(values).size;
    common.push({ name, role, groups: different > 1 ? different : sample.length + 1 }); // constant fields rank last
  }
  return common;
}
