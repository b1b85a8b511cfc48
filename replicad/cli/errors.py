"""Conversion of exceptions into error messages and exit codes.

An error report has up to three parts: what happened, whether the posted message was applied, and what to do next.

A message is *applied* if it is in the log. After a timeout the outcome can be unknown, in which case a script must
retry with the same ID or risk storing the message twice.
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
    STALE_REMEDY,
    Applied,
    CommandRejected,
    Erased,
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
from replicad.process.libraries import extra_of, install_remedy, missing_text
from replicad.text.json_text import to_json

if TYPE_CHECKING:  # the client imports gRPC, which is slow
    from replicad.client import Posted

INTERRUPTED = 130  # 128 + SIGINT, as in a shell
TERMINATED = 143  # 128 + SIGTERM
CLOSED_OUTPUT = 141  # 128 + SIGPIPE, the conventional status in pipelines such as `list | head`

#: The meaning of each exit code, for `replicad-cli --help` and the man pages.
EXIT_CODES: dict[int, str] = {
    Exit.OK: "success",
    Exit.FAILED: "internal error in replicad; please report it",
    Exit.USAGE: "invalid command line or request",
    Exit.CONFIG: "invalid configuration, key file or data directory",
    Exit.DENIED: "missing or invalid credentials, or a missing role",
    Exit.NOT_FOUND: "the ID does not exist, or the offset is no longer stored",
    Exit.CONFLICT: "the ID belongs to another message, or the log size is not as expected",
    Exit.TRY_AGAIN: "temporarily unavailable; nothing was applied",
    Exit.CONCERN_TIMEOUT: "applied, but the write concern was not met in time",
    Exit.UNKNOWN_OUTCOME: "no response; the message may have been applied",
    Exit.VERIFY_FAILED: "verification of a log, backup, receipt or checkpoint failed",
    Exit.STORAGE: "disk error, full disk or corrupt data",
    Exit.NO_POSTS: "status: posts or reads are blocked, or the log has forked",
    Exit.CHECK_FAILED: "doctor or status --strict: at least one check failed",
    Exit.POLICY_OUTDATED: "keys or voters have changed, so a different policy is needed",
    Exit.DROPPED: "records were deleted; use --keep or a newer --checkpoint",
    Exit.ERASED: "record content was erased; auditors accept an erasure with --erased",
    Exit.NOT_PROVED: "a period or a --proof is neither verified nor contradicted",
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
    Unavailable: "check that the nodes are running and that --address or REPLICAD_ADDRESS is correct, then retry",
    RateLimited: "try again later, or post more slowly",
    StorageFull: "free disk space on the master; it will resume accepting posts automatically",
    PeerError: "read from another node and check this node's diagnostic log",
}

#: The remedy for oversized payloads. The maximum is imposed by the log format.
RAISE_LIMIT = "raise limits.payload in every node's config (maximum: 64MiB)"

#: Exit codes that guarantee the message is not in the log.
NOTHING_APPLIED = (Exit.USAGE, Exit.DENIED, Exit.TRY_AGAIN)

#: Errors that indicate a disk problem. Any other errno is attributed to the path.
_DISK_ERRORS = (errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EROFS)


class Interrupted(Exception):
    """Raised after Ctrl-C or SIGTERM has canceled the command.

    Used instead of KeyboardInterrupt, which click would intercept to print its own message.
    """

    def __init__(self, exit_code: int = INTERRUPTED) -> None:
        super().__init__()
        self.exit_code = exit_code


@dataclass(eq=False)
class Failure(Exception):
    """A user-facing error report with its exit code.

    ``code`` and ``name`` are defined in docs/reference/semantics.md. If the error did not come from a node, ``code``
    is None and ``name`` is the name of the exit code. ``facts`` holds additional JSON fields, and ``excerpt`` points to
    the error in the user's input.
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
        """Copy the ``applied`` status from a failed post's ``error`` into this Failure, and return ``self``.

        If the post's outcome is unknown but the exit code implies that nothing was applied, the exit code is changed to
        UNKNOWN_OUTCOME.
        """
        self.applied = error.applied
        if self.applied is Applied.UNKNOWN and self.exit_code in NOTHING_APPLIED:
            self.exit_code = Exit.UNKNOWN_OUTCOME
        return self

    def of_posted(self, posted: Posted) -> Failure:
        """Record that the message is in the log despite the error."""
        self.applied = Applied.YES
        self.facts |= {"id": posted.id, "offset": posted.offset, "nodes": posted.nodes}
        return self

    def as_json(self) -> str:
        """Format the error as a single-line JSON object."""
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
        """Format the error as ``error:``, ``applied:`` and ``try:`` lines."""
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
        """Describe whether the message was applied, including its offset and node count if known."""
        text: str = self.applied.value
        offset = self.facts.get("offset")
        if self.applied is not Applied.YES or offset is None:
            return text
        text += f", at offset {offset}"
        if nodes := self.facts.get("nodes"):
            text += ", on 1 node" if nodes == 1 else f", on {nodes} nodes"
        return text


def input_failure(exc: OSError) -> Failure:
    """Return the Failure for a read error on standard input."""
    return Failure(
        f"cannot read standard input: {exc.strerror}",
        exit_code=Exit.USAGE,
        applied=Applied.NO,
        remedy="redirect standard input from a file or a pipe",
    )


def output_failure(exc: OSError) -> Failure:
    """Return the Failure for a write error on standard output."""
    return Failure(f"cannot write to standard output: {exc.strerror}", exit_code=Exit.STORAGE)


def service_failure(error: ServiceError) -> Failure:
    """Convert a service error to a Failure. For posts, use :func:`post_failure`."""
    remedy = _remedy(error)
    if error.variant == ErrorVariant.LIMITED:
        remedy = _remedy_if_limited()
    elif error.variant == ErrorVariant.UNCONFIRMED:
        remedy = "check `replicad-cli status`; for a result that may lack the newest records, add --level committed"
    return Failure(
        error.message.removesuffix(STALE_REMEDY),
        exit_code=error.exit_code,
        name=error.name,
        code=error.code,
        remedy=remedy,
        facts=_facts(error),
    )


def id_arguments(message_id: str) -> str:
    """Shell-quote a message ID for use in a suggested command.

    If the ID already has a stream prefix and REPLICAD_STREAM is set to a different stream, also append --stream.
    Otherwise, the suggested command would add a second prefix to the ID.
    """
    stream = stream_of(message_id)
    if stream and os.environ.get(STREAM_VARIABLE, stream) != stream:
        return f"{shlex.quote(message_id)} --stream {stream}"
    return shlex.quote(message_id)


def post_failure(error: ServiceError, *, message_id: str) -> Failure:
    """Convert the service error from a failed post to a Failure."""
    failure = service_failure(error).of_post(error)
    failure.facts["id"] = message_id
    quoted = id_arguments(message_id)
    id_option = f"--id {quoted}"
    if isinstance(error, WriteConcernTimeout):
        # If the master changes before the record reaches a majority, the record is quarantined.
        failure.remedy = (
            "replication continues, but the message can be lost until it reaches a majority; to keep waiting, "
            f"post the same message again with {id_option}"
        )
    elif isinstance(error, IdConflict) and error.applied is Applied.UNKNOWN:  # cannot decrypt the stored message
        failure.remedy = (
            f"provide all encryption keys, newest first, and post the message again with {id_option}; "
            f"run `replicad-cli list --from {error.offset} --limit 1` to see the existing message"
        )
    elif isinstance(error, OutcomeUnknown) or error.applied is Applied.UNKNOWN:
        failure.remedy = f"run `replicad-cli outcome {quoted}`, or post the same message again with {id_option}"
    elif isinstance(error, Erased):
        failure.remedy = "if this is a corrected message, use another --id; do not post the erased content again"
    elif isinstance(error, IdConflict):
        how_to_see = (
            ""
            if error.offset is None
            else f"; a reader can see the existing message with `replicad-cli list --from {error.offset} --limit 1`"
        )
        failure.remedy = f"use another --id only if this is a different event{how_to_see}"
    elif isinstance(error, TooLarge):
        failure.remedy = f"split the message, or {RAISE_LIMIT}"
    return failure


def interrupted_post(message_id: str, exit_code: int) -> Failure:
    """Return the Failure for an interrupted post.

    The error includes the message ID, which the user needs for a safe retry and may not have recorded.
    """
    failure = post_failure(
        OutcomeUnknown(f"interrupted while posting the message with ID {message_id}"), message_id=message_id
    )
    failure.exit_code = exit_code
    failure.name = "INTERRUPTED"
    failure.code = None
    return failure


def expected_failure(exc: BaseException) -> Failure | None:
    """Convert an exception to a Failure, or return None if the exception indicates a bug."""
    failure: Failure | None = None
    match exc:
        case Failure():
            failure = exc
        case ServiceError():
            failure = service_failure(exc)
        case CommandRejected():
            failure = Failure(str(exc), exit_code=exc.exit_code, remedy=exc.remedy, facts=exc.facts)
        case VerificationError():
            failure = verification_failure(exc)
        case PeerError():
            failure = Failure(f"invalid response from a node: {exc}", exit_code=Exit.FAILED, remedy=_remedy(exc))
        case ReplicadError() if not isinstance(exc, InvariantError):
            failure = Failure(str(exc), exit_code=exc.exit_code)
        case ModuleNotFoundError(name=str(module)) if extra := extra_of(module):
            failure = missing_extra_failure([module], extra)
        case click.UsageError():
            help_page = f"{exc.ctx.command_path if exc.ctx else 'replicad-cli'} --help"
            failure = Failure(_on_one_line(exc).rstrip("."), exit_code=Exit.USAGE, remedy=help_page)
        case click.ClickException():
            failure = Failure(_on_one_line(exc), exit_code=Exit.USAGE)
        case OSError(filename=str(path)):
            failure = file_failure(exc, path)
        case OSError(errno=errno.ENOSPC | errno.EDQUOT | errno.EFBIG):  # no filename: click failed to print help
            failure = output_failure(exc)
        case OSError():
            failure = Failure(str(exc), exit_code=Exit.FAILED)
    return failure


def missing_extra_failure(modules: list[str], extra: str) -> Failure:
    """Return the Failure for a command that needs these modules of an extra."""
    return Failure(missing_text(modules, extra), exit_code=Exit.CONFIG, remedy=install_remedy(extra))


def verification_failure(error: VerificationError, *, remedy: str = "") -> Failure:
    """Return the Failure for a rejected receipt or checkpoint."""
    text = f"verification failed ({error.check} check): {error}"
    return Failure(text, exit_code=error.exit_code, remedy=remedy, facts={"check": error.check})


def file_failure(exc: OSError, path: str) -> Failure:
    """Return the Failure for an OS error on a file or directory."""
    if exc.errno in _DISK_ERRORS:
        return Failure(f"{path}: {exc.strerror}", exit_code=Exit.STORAGE)
    remedy = "check the path, or use another one"
    if isinstance(exc, PermissionError):
        remedy = "run the command as the file's owner or as root, or use another path"
    return Failure(f"{path}: {exc.strerror}", exit_code=Exit.CONFIG, remedy=remedy)


def _on_one_line(exc: click.ClickException) -> str:
    """Collapse a click error message to one line. Some messages list an option's choices on separate lines."""
    return re.sub(r"\s*\n\s*", " ", exc.format_message())


def unexpected_failure(exc: BaseException) -> Failure:
    """Return the Failure for a bug in replicad-cli."""
    return Failure(
        f"internal error: {type(exc).__name__}: {exc}",
        exit_code=Exit.FAILED,
        name="INTERNAL_ERROR",
        remedy="report this bug and include the output above",
    )


def _remedy_for_token(token: str) -> str:
    from replicad.security.roles import is_jwt  # noqa: PLC0415 - imports cryptography

    if is_jwt(token):
        return "get a new token from its issuer; if that fails too, ask the operator to check the nodes' logs"
    return "ask the operator for a new token and update AUTH_TOKEN; new tokens take effect after the nodes reload"


def _remedy(error: ReplicadError) -> str:
    """Return the suggested remedy for an error, or an empty string if there is none."""
    if isinstance(error, Unauthorized) and (token := os.environ.get("AUTH_TOKEN")):
        return _remedy_for_token(token)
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
    remedy = "select one of the token's streams with --stream, or set AUTH_TOKEN to a token with broader access"
    if stream := os.environ.get(STREAM_VARIABLE):
        return f"{remedy}; {STREAM_VARIABLE} is {stream}"
    return remedy


def _remedy_if_not_found(error: NotFound) -> str:
    if error.variant == ErrorVariant.SOURCE_EVENT_ID:
        return "use the full record ID; run `replicad-cli list --id ID` to list the matching records"
    if error.offset:  # retention has deleted the records below this offset
        return (
            "check the ID, or search the archive with `replicad-archive receipt TARGET ID`; deleted records are not "
            "deduplicated, so reposting one stores it again"
        )
    return "check the ID and stream; it is safe to repost a message with the same ID and stream"


def _remedy_if_unavailable(error: Unavailable) -> str:
    if error.variant == ErrorVariant.EVENT_TIME_DIFFERS:
        return "until all nodes have the same search.event_time, avoid --clock event, @event_time and @undated"
    if error.variant == ErrorVariant.STREAMS_DIFFER:
        return "run the command again; pass --stream so that changes to the token's other streams do not interrupt it"
    if error.variant in (ErrorVariant.OLD_RELEASE, ErrorVariant.QUERY_VERSION_DIFFERS):
        return "check each node's release with `replicad-cli status`"
    if error.offset is not None:  # a read hit a corrupt range that ends at this offset
        return f"resume after the corrupt records with --from {error.offset}"
    if error.master:  # a worker responded, but its master did not
        return f"start {error.master}; if it is lost, promote another node: replicad-cli promote NODE"
    return tls_errors.remedy(error.message) or _REMEDIES[Unavailable]


def _facts(error: ServiceError) -> dict[str, object]:
    """Return the error's non-empty attributes as JSON fields."""
    known: dict[str, object] = {
        "offset": error.offset,
        "nodes": error.nodes or None,
        "master": error.master or None,
        "master_address": error.master_address or None,
        "retry_after_s": error.retry_after_s,
    }
    return {name: value for name, value in known.items() if value is not None}
