"""Parse replicad_imports. Its entries contain secrets, so messages never quote an environment variable or a URL."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from ..filter.checks import STREAM_RULE, is_stream, listed
from ..filter.heartbeats import URL
from ..module_utils.imports import NAME
from ..module_utils.paths import HIDDEN
from ..module_utils.shapes import Groups, HostVars, Json

VARIABLE = "replicad_imports"
PRINCIPAL_PREFIX = "import."
KEYS = ("name", "from", "stream", "look_back", "options", "environment", "heartbeat_url", "host", "groups")
DEFAULT_LOOK_BACK = "7d"
# Copied from replicad/text/units.py, because replicad may not be installed on the controller.
DURATION_UNITS = {"y": 366 * 86_400, "w": 7 * 86_400, "d": 86_400, "h": 3600, "m": 60, "s": 1}

_STREAM_REMEDY = "Set the stream key, because the token is limited to that stream"
_MANUAL_REMEDY = "Pass it to replicad-import on the host instead"
#: The options that the unit sets, or that would keep it from working, each with a remedy.
RESERVED_OPTIONS = {
    "--stream": _STREAM_REMEDY,
    "--stream-from": _STREAM_REMEDY,
    "--stream-prefix": _STREAM_REMEDY,
    "--modified-since": "Set look_back instead",
    "--gateway": "Set REPLICAD_HTTP in environment instead",
    "--state": "Remove it, because the unit sets it",
    "--source": "Remove it, because the playbooks set it",
    "--check": _MANUAL_REMEDY,
    "--dry-run": _MANUAL_REMEDY,
    "--missed": _MANUAL_REMEDY,
    "--year": _MANUAL_REMEDY,
}
RESERVED_VARIABLES = r"AUTH_TOKEN|REPLICAD_HEARTBEAT_URL|REPLICAD_IMPORT_\w+|STATE_DIRECTORY"


@dataclass(frozen=True)
class Import:
    """A valid entry of replicad_imports, with its defaults."""

    name: str
    source: str  # the key "from"
    stream: str
    look_back: str
    host: str  # empty if the entry names none and there is no gateway
    options: list[str]
    groups: list[str]
    environment: dict[str, str] = field(repr=False)
    heartbeat_url: str = field(repr=False)

    @property
    def principal(self) -> str:
        """The name of the import's token, which is part of its records' IDs."""
        return PRINCIPAL_PREFIX + self.name

    @property
    def is_bucket(self) -> bool:
        return self.source.startswith("s3://")

    def token_file(self, fleet_dir: str | Path) -> Path:
        """Return the path of the import's token on the controller."""
        return token_directory(fleet_dir) / f"{self.name}.token"

    def restore_time_file(self, fleet_dir: str | Path) -> Path:
        """Return the path of the file that says when the log last lost records, if it has since the import began."""
        return token_directory(fleet_dir) / f"{self.name}.restored"


def token_directory(fleet_dir: str | Path) -> Path:
    """Return the directory with the imports' tokens."""
    return Path(fleet_dir) / "imports"


def duration_s(text: object) -> float:
    """Convert a duration such as 7d, or a number of seconds, to seconds. Return 0 if it is invalid."""
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?([ywdhms]?)", str(text))
    return float(match[1]) * DURATION_UNITS[match[2] or "s"] if match else 0


def imports_of(groups: Groups, hostvars: HostVars) -> list[Import]:
    """Return the inventory's imports, as the nodes see them. Raises ValueError, with a line for each invalid entry."""
    values = [hostvars[host].get(VARIABLE, []) for host in groups.get("replicad", ())]
    entries = values[0] if values else []
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        raise ValueError(f"{VARIABLE} must be a list of entries. To remove the last import, write {VARIABLE}: []")
    gateways = groups.get("replicad_gateways", [])
    others = [*gateways, *groups.get("replicad_archivers", ())]
    values += [hostvars[host][VARIABLE] for host in others if VARIABLE in hostvars[host]]
    if any(value != entries for value in values):
        raise ValueError(f"{VARIABLE} differs between the hosts. Set it only in the vars of the all group")

    names = [entry.get("name") for entry in entries]
    problems = []
    for number, entry in enumerate(entries, start=1):
        problem = _identity_problem(entry, names) or _source_problem(entry) or _settings_problem(entry)
        if problem:
            problems.append(f"The entry {entry.get('name', number)} in {VARIABLE} {problem}")
    if problems:
        raise ValueError("\n".join(dict.fromkeys(problems)))
    return [
        Import(
            name=entry["name"],
            source=entry["from"],
            stream=entry.get("stream", entry["name"]),
            look_back=entry.get("look_back", DEFAULT_LOOK_BACK),
            host=str(entry.get("host", gateways[0] if gateways else "")),
            options=list(map(str, entry.get("options", []))),
            groups=list(map(str, entry.get("groups", []))),
            environment={name: str(value) for name, value in entry.get("environment", {}).items()},
            heartbeat_url=str(entry.get("heartbeat_url", "")),
        )
        for entry in entries
    ]


def _matches(pattern: str, value: object) -> bool:
    return isinstance(value, str) and bool(re.fullmatch(pattern, value))


def _is_line(value: object) -> bool:
    """Return whether the value is a scalar that fits on one line of the settings file."""
    return not isinstance(value, list | dict | None) and str(value).isprintable()


def _identity_problem(entry: Json, names: list[object]) -> str:
    if unknown := {str(key) for key in entry} - set(KEYS):
        return f"has an unknown key {listed(key[:24] for key in unknown)}. Use {', '.join(KEYS)}"
    if not _matches(NAME, entry.get("name")):
        return "needs a name of 1 to 23 characters from a-z 0-9 _ -, starting with a letter or digit"
    if names.count(entry["name"]) > 1:
        return "has the same name as another entry. Give each entry a name of its own"
    if not is_stream(entry.get("stream", entry["name"])):
        return f"has an invalid stream. Set stream to {STREAM_RULE}"
    return ""


def _source_problem(entry: Json) -> str:
    source = entry.get("from", "")
    if not _matches("s3://[^/@]+(/.*)?|/.+", source) or not _is_line(source):
        return "needs from: s3://BUCKET/PREFIX, or the absolute path of a directory"
    for hidden in HIDDEN:
        if PurePosixPath(source).is_relative_to(hidden):
            return f"reads from {hidden}, which the systemd sandbox hides. Set from to a directory under /srv or /var"
    if not _matches("[1-9][0-9]{0,5}[ywdhm]", entry.get("look_back", DEFAULT_LOOK_BACK)):
        return "has an invalid look_back. Use a whole number with a unit, such as 36h or 7d"
    groups = entry.get("groups", [])
    if not isinstance(groups, list) or not all(_matches(r"[\w.-]+", str(group)) for group in groups):
        return "has invalid groups. Use a list of the host's groups, such as groups: [adm]"
    return ""


def _settings_problem(entry: Json) -> str:
    options = entry.get("options", [])
    if not isinstance(options, list) or not all(map(_is_line, options)):
        return "has invalid options. Use a list with one argument per item, such as options: [--exclude, '*.tmp']"
    for option in (str(argument).partition("=")[0] for argument in options):
        if option in RESERVED_OPTIONS:
            return f"cannot have {option} in options. {RESERVED_OPTIONS[option]}"
    environment = entry.get("environment", {})
    if not isinstance(environment, dict) or not all(_matches("[A-Za-z_][A-Za-z0-9_]*", name) for name in environment):
        return "has an invalid environment. Use a mapping, such as environment: {AWS_REGION: eu-west-1}"
    for name, value in environment.items():
        if _matches(RESERVED_VARIABLES, name):
            return f"cannot have {name} in environment, because the playbooks set it. Remove it"
        if not _is_line(value):
            return f"has an invalid value for {name} in environment. Use a single line of text"
    url = str(entry.get("heartbeat_url", ""))
    if url and not _matches(URL, url):
        return "has an invalid heartbeat_url. Use an http or https URL without spaces or a user name"
    return ""
