"""Error messages and exit codes: turn an exception into what standard error shows.

A message has up to three parts: what happened, whether the posted message was applied, and what to do.

*Applied* means that the message is in the log. After a timeout that can be unknown, and a script must then repeat the
post with the same id, or risk storing it twice.
"""

from __future__ import annotations

import errno
import os
import re
import shlex
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING

import click

from replicad.errors import (
    Applied,
    CommandRejected,
    ErrorVariant,
    Forbidden,
    IdConflict,
    InvariantError,
    NotFound,
    NotMaster,
    OffsetExpired,
    OutcomeUnknown,
    PeerError,
    RateLimited,
    ReplicadError,
    ServiceError,
    StorageFull,
    TooLarge,
    Unauthorized,
    Unavailable,
    VerificationError,
    WriteConcernTimeout,
)
from replicad.errors import ExitCode as Exit
from replicad.log.streams import STREAM_VARIABLE, stream_of
from replicad.net import tls_errors
from replicad.wire.json_text import to_json

if TYPE_CHECKING:  # the client imports gRPC, which is slow
    from replicad.client import Posted

INTERRUPTED = 130  # 128 + SIGINT, as in a shell
TERMINATED = 143  # 128 + SIGTERM
CLOSED_OUTPUT = 141  # 128 + SIGPIPE, as other programs end in `list | head`

#: The meaning of each exit code, for `replicad-cli --help` and the man pages.
EXIT_CODES: dict[int, str] = {
    Exit.OK: "success",
    Exit.FAILED: "internal error in replicad; please report it",
    Exit.USAGE: "invalid command line or request",
    Exit.CONFIG: "invalid configuration, key file or data directory",
    Exit.DENIED: "missing or invalid credentials, or a missing role",
    Exit.NOT_FOUND: "the id does not exist, or the offset is no longer stored",
    Exit.CONFLICT: "another message has the id, or the log does not have the expected size",
    Exit.TRY_AGAIN: "temporarily unavailable; nothing was applied",
    Exit.CONCERN_TIMEOUT: "applied, but not on the requested number of nodes in time",
    Exit.UNKNOWN_OUTCOME: "no answer; the message may have been applied",
    Exit.VERIFY_FAILED: "verification of a log, a backup, a receipt or a checkpoint failed",
    Exit.STORAGE: "disk error, full disk or damaged data",
    Exit.NO_POSTS: "status: the cluster accepts no posts, or its log has forked",
    Exit.CHECK_FAILED: "doctor: at least one check failed",
    Exit.POLICY_OUTDATED: "keys or voters have changed, so another policy is needed",
    Exit.DROPPED: "records were dropped: use --keep, or a newer --checkpoint",
    INTERRUPTED: "interrupted by Ctrl-C",
    CLOSED_OUTPUT: "standard output was closed by its reader (no message)",
    TERMINATED: "terminated by SIGTERM",
}

_REMEDIES: dict[type[ReplicadError], str] = {
    Unauthorized: (
        "set AUTH_TOKEN to a valid token; to use a client certificate instead, connect to the nodes' mutual_address and"
        " add the certificate's name to their tokens_file"
    ),
    Forbidden: "use a token with the required role",
    OffsetExpired: "start at a later offset",
    NotMaster: "add the master's address to --address or REPLICAD_ADDRESS",
    Unavailable: "check that the nodes run, and check --address or REPLICAD_ADDRESS; then try again",
    RateLimited: "try again later, or post more slowly",
    StorageFull: "free disk space on the master; it then accepts posts again automatically",
    PeerError: "read from another node, and check the log of this node",
}

#: The remedy for payloads that are too large; the log's format sets the maximum.
RAISE_LIMIT = "raise limits.payload in every node's config (maximum: 64MiB)"

#: Exit codes that mean that the message is not in the log.
NOTHING_APPLIED = (Exit.USAGE, Exit.DENIED, Exit.TRY_AGAIN)

#: Errors of the disk; all others are errors of the path.
_DISK_ERRORS = (errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EROFS)


class Interrupted(Exception):
    """Ctrl-C or SIGTERM, raised after the work was cancelled.

    It replaces KeyboardInterrupt, which click would catch to print a message of its own.
    """

    def __init__(self, exit_code: int = INTERRUPTED) -> None:
        super().__init__()
        self.exit_code = exit_code


@dataclass(eq=False)
class Failure(Exception):
    """A complete error message with its exit code.

    ``code`` and ``name`` are those of docs/understand/semantics.md. For an error that no node reported, ``code`` is
    None and ``name`` is the exit code's. ``facts`` are additional JSON fields. ``excerpt`` shows people where the
    fault is in their input.
    """

    message: str
    _: KW_ONLY
    exit_code: int
    name: str = ""
    code: int | None = None
    applied: Applied = Applied.NOT_A_POST
    remedy: str = ""
    excerpt: str = ""
    facts: dict[str, object] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.name = self.name or Exit(self.exit_code).name

    def of_post(self, error: ServiceError) -> Failure:
        """Add whether the message was applied. If that is unknown, the exit code must not mean "not applied"."""
        self.applied = error.applied
        if self.applied is Applied.UNKNOWN and self.exit_code in NOTHING_APPLIED:
            self.exit_code = Exit.UNKNOWN_OUTCOME
        return self

    def of_posted(self, posted: Posted) -> Failure:
        """Add that the message is in the log, despite the error."""
        self.applied = Applied.YES
        self.facts |= {"id": posted.id, "offset": posted.offset, "nodes": posted.nodes}
        return self

    def as_json(self) -> str:
        """Return the error as a JSON object on one line."""
        fields = {
            "code": self.code,
            "name": self.name,
            "applied": self.applied.value,
            "message": self.message,
            "remedy": self.remedy,
            "exit_code": int(self.exit_code),
            **self.facts,
        }
        return to_json(fields)

    def as_text(self) -> str:
        """Return the lines with the error, whether the message was applied, and what to do."""
        status = "" if self.code is None else f" ({self.code} {self.name})"
        lines = [f"error: {self.message}{status}"]
        if self.excerpt:
            lines.append(self.excerpt)
        if self.applied is not Applied.NOT_A_POST:
            lines.append(f"applied: {self._applied_text()}")
        if self.remedy:
            lines.append(f"try: {self.remedy}")
        return "\n".join(lines)

    def _applied_text(self) -> str:
        """Return whether the message was applied; if so, also where, as far as that is known."""
        text: str = self.applied.value
        offset = self.facts.get("offset")
        if self.applied is not Applied.YES or offset is None:
            return text
        text += f", at offset {offset}"
        if nodes := self.facts.get("nodes"):
            text += ", on 1 node" if nodes == 1 else f", on {nodes} nodes"
        return text


def input_failure(exc: OSError) -> Failure:
    """Return the error for a standard input that cannot be read."""
    return Failure(
        f"standard input cannot be read: {exc.strerror}",
        exit_code=Exit.USAGE,
        applied=Applied.NO,
        remedy="redirect standard input from a file or a pipe",
    )


def output_failure(exc: OSError) -> Failure:
    """Return the error for a standard output that cannot be written."""
    return Failure(f"standard output cannot be written: {exc.strerror}", exit_code=Exit.STORAGE)


def service_failure(error: ServiceError) -> Failure:
    """Return the message for a service error of a command that posts nothing."""
    return Failure(
        error.message,
        exit_code=error.exit_code,
        name=error.name,
        code=error.code,
        remedy=_remedy_if_limited() if error.variant == ErrorVariant.LIMITED else _remedy(error),
        facts=_facts(error),
    )


def id_arguments(message_id: str) -> str:
    """Return an id for the command in a remedy; with --stream if the environment would put another one before it."""
    stream = stream_of(message_id)
    if stream and os.environ.get(STREAM_VARIABLE, stream) != stream:
        return f"{shlex.quote(message_id)} --stream {stream}"
    return shlex.quote(message_id)


def post_failure(error: ServiceError, *, message_id: str) -> Failure:
    """Return the message for a service error of the post with this id."""
    failure = service_failure(error).of_post(error)
    failure.facts["id"] = message_id
    quoted = id_arguments(message_id)
    id_option = f"--id {quoted}"
    if isinstance(error, WriteConcernTimeout):
        # If another node becomes the master before a majority has the record, the record goes to quarantine.
        failure.remedy = (
            "replication continues; until a majority has the message, it can be lost; to wait for that, "
            f"post the same message again with {id_option}"
        )
    elif isinstance(error, IdConflict) and error.applied is Applied.UNKNOWN:  # no key decrypts the other message
        failure.remedy = (
            f"provide all encryption keys, newest first, and post the message again with {id_option}; "
            f"to see the message with this id: replicad-cli list --from {error.offset} --limit 1"
        )
    elif isinstance(error, OutcomeUnknown) or error.applied is Applied.UNKNOWN:
        failure.remedy = f"replicad-cli outcome {quoted}, or post the same message again with {id_option}"
    elif isinstance(error, IdConflict):
        how_to_see = "" if error.offset is None else f"; to see it: replicad-cli list --from {error.offset} --limit 1"
        failure.remedy = f"use another --id, or omit --id{how_to_see}"
    elif isinstance(error, TooLarge):
        failure.remedy = f"split the message, or {RAISE_LIMIT}"
    return failure


def interrupted_post(message_id: str, exit_code: int) -> Failure:
    """Return the message for Ctrl-C or SIGTERM during a post. It shows the id, which may be recorded nowhere else."""
    failure = post_failure(
        OutcomeUnknown(f"interrupted while posting the message with id {message_id}"), message_id=message_id
    )
    failure.exit_code = exit_code
    failure.name = "INTERRUPTED"
    failure.code = None
    return failure


def expected_failure(exc: BaseException) -> Failure | None:
    """Return the message for an exception; None if the exception is a bug."""
    failure: Failure | None = None
    match exc:
        case Failure():
            failure = exc
        case ServiceError():
            failure = service_failure(exc)
        case CommandRejected():
            failure = Failure(str(exc), exit_code=exc.exit_code, remedy=exc.remedy)
        case VerificationError():
            failure = verification_failure(exc)
        case PeerError():
            failure = Failure(f"invalid answer from a node: {exc}", exit_code=Exit.FAILED, remedy=_remedy(exc))
        case ReplicadError() if not isinstance(exc, InvariantError):
            failure = Failure(str(exc), exit_code=exc.exit_code)
        case click.UsageError():
            help_page = f"{exc.ctx.command_path if exc.ctx else 'replicad-cli'} --help"
            failure = Failure(_on_one_line(exc).rstrip("."), exit_code=Exit.USAGE, remedy=help_page)
        case click.ClickException():
            failure = Failure(_on_one_line(exc), exit_code=Exit.USAGE)
        case OSError(filename=str(path)):
            failure = file_failure(exc, path)
        case OSError(errno=errno.ENOSPC | errno.EDQUOT | errno.EFBIG):  # no file: click has printed a help page
            failure = output_failure(exc)
        case OSError():
            failure = Failure(str(exc), exit_code=Exit.FAILED)
    return failure


def verification_failure(error: VerificationError, *, remedy: str = "") -> Failure:
    """Return the message for a receipt or a checkpoint that was refused."""
    text = f"Verification failed at the check {error.check}: {error}"
    return Failure(text, exit_code=error.exit_code, remedy=remedy, facts={"check": error.check})


def file_failure(exc: OSError, path: str) -> Failure:
    """Return the message for an error of the operating system about a file or directory."""
    if exc.errno in _DISK_ERRORS:
        return Failure(f"{path}: {exc.strerror}", exit_code=Exit.STORAGE)
    remedy = "check the path, or use another one"
    if isinstance(exc, PermissionError):
        remedy = "run the command as the file's owner or as root, or use another path"
    return Failure(f"{path}: {exc.strerror}", exit_code=Exit.CONFIG, remedy=remedy)


def _on_one_line(exc: click.ClickException) -> str:
    """Join the lines of a message; click puts each choice of a missing option on its own line."""
    return re.sub(r"\s*\n\s*", " ", exc.format_message())


def unexpected_failure(exc: BaseException) -> Failure:
    """Return the message for a bug in replicad-cli."""
    return Failure(
        f"internal error: {type(exc).__name__}: {exc}",
        exit_code=Exit.FAILED,
        name="INTERNAL_ERROR",
        remedy="report this bug, with the output above",
    )


def _remedy(error: ReplicadError) -> str:
    """Return what the user can do about an error; "" if there is no advice."""
    if isinstance(error, Unauthorized) and os.environ.get("AUTH_TOKEN"):
        return "ask the operator for a new token in place of that in AUTH_TOKEN; a new one works after the nodes reload"
    if isinstance(error, NotMaster) and error.master_address:
        return f"the master is {error.master}: use --address {error.master_address}"
    if isinstance(error, NotFound):
        return _remedy_if_not_found(error)
    if isinstance(error, RateLimited) and error.retry_after_s:
        return f"try again in {error.retry_after_s:g} s, or post more slowly"
    if isinstance(error, Unavailable):
        return _remedy_if_unavailable(error)
    return _REMEDIES.get(type(error), "")


def _remedy_if_limited() -> str:
    remedy = "give one of the token's streams with --stream, or set AUTH_TOKEN to a token with more streams"
    if stream := os.environ.get(STREAM_VARIABLE):
        return f"{remedy}; {STREAM_VARIABLE} is {stream}"
    return remedy


def _remedy_if_not_found(error: NotFound) -> str:
    if error.variant == ErrorVariant.SOURCE_EVENT_ID:
        return "use the whole id of a record; to see the records: replicad-cli list --id ID"
    if error.offset:  # the log has dropped the records below it
        return (
            "check the id, and look in the archive: replicad-archive receipt TARGET ID; a message with the id of a "
            "dropped record is stored again"
        )
    return "check the id and the stream; it is safe to post a message again with the same id and stream"


def _remedy_if_unavailable(error: Unavailable) -> str:
    if error.variant == ErrorVariant.EVENT_TIME_DIFFERS:
        return "until all nodes have the same search.event_time, ask without --clock event, @event_time and @undated"
    if error.variant == ErrorVariant.STREAMS_DIFFER:
        return "run the command again; with --stream, a change of the token's other streams does not end it"
    if error.variant == ErrorVariant.OLD_RELEASE:
        return "replicad-cli status shows the releases"
    if error.offset is not None:  # a read has met damaged records, which end there
        return f"continue after the damaged records: --from {error.offset}"
    if error.master:  # a worker has answered, but the master that it names has not
        return f"start {error.master}; if it is lost, promote another node: replicad-cli promote NODE"
    return tls_errors.remedy(error.message) or _REMEDIES[Unavailable]


def _facts(error: ServiceError) -> dict[str, object]:
    """Return the values that the error has, as JSON fields."""
    known: dict[str, object] = {
        "offset": error.offset,
        "nodes": error.nodes or None,
        "master": error.master or None,
        "master_address": error.master_address or None,
        "retry_after_s": error.retry_after_s,
    }
    return {name: value for name, value in known.items() if value is not None}
