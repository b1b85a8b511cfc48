"""The replicad exception hierarchy, with status codes and exit codes.

Exceptions are grouped by cause: the configuration (:class:`OperatorError`), another node (:class:`PeerError`), the disk
(:class:`StorageError`), a request (:class:`ServiceError`), a proof (:class:`VerificationError`) or a bug in replicad
(:class:`InvariantError`).

Servers and clients share the service error classes. When the server raises one, the codec encodes it as a gRPC status
with an ``ErrorDetail``, and the client library re-raises it as the same class.

Example:
    >>> posted = await client.post("first", id="order-19")
    >>> try:
    ...     await client.post("second", id="order-19")
    ... except ServiceError as error:
    ...     print(error.name, error.applied, error.offset == posted.offset)
    ID_CONFLICT no True
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum, StrEnum
from typing import Any, ClassVar

# A program cannot tell whether Ansible manages its host, where a manually renewed certificate would be overwritten.
HOW_TO_RENEW = "with `replicad-cli pki renew`, your own CA or, if you use Ansible, the deploy playbook"


class Applied(StrEnum):
    """Whether a message is in the log after its post failed.

    Attributes:
        NO: The message is not in the log, and this post will not add it.
        YES: The message is in the master's log, but the write concern was not met in time.
        UNKNOWN: Call ``outcome(id)`` to find out, or retry with the same ID.
        NOT_A_POST: The failed request was not a post.
    """

    NO = "no"
    YES = "yes"
    UNKNOWN = "unknown"
    NOT_A_POST = "-"


class ExitCode(IntEnum):
    """Exit codes of ``replicad`` and ``replicad-cli``."""

    OK = 0
    FAILED = 1  # a bug in replicad, or an internal server error
    USAGE = 2  # invalid command line or request
    CONFIG = 3  # invalid config, key file or data directory
    DENIED = 4  # missing or invalid credentials, or a missing role
    NOT_FOUND = 5
    CONFLICT = 6  # the ID belongs to a different message
    TRY_AGAIN = 7  # nothing was applied: no master, unavailable, rate limited or disk full
    CONCERN_TIMEOUT = 8  # applied, but the write concern was not met within the timeout
    UNKNOWN_OUTCOME = 9  # the message may or may not be in the log
    VERIFY_FAILED = 10  # verification of a log, backup, receipt or checkpoint failed
    STORAGE = 11  # disk failure or corrupt data
    NO_POSTS = 12  # nodes respond, but the verdict is critical, usually because posts cannot commit
    CHECK_FAILED = 13  # a `replicad-cli doctor` check failed
    POLICY_OUTDATED = 14  # the proof is consistent, but was signed by keys that are not in the policy
    DROPPED = 15  # an auditor found deleted records but has no retention period to check them against
    ERASED = 16  # an auditor found a new erasure, or an archive still contains erased content
    NOT_PROVED = 17  # nothing contradicts the log, but a period or an exported proof cannot be verified


class ReplicadError(Exception):
    """Base class for all replicad exceptions.

    Attributes:
        exit_code: The exit code that replicad programs use for this error.
        applied: For a failed post, whether the message is in the log.
    """

    exit_code: ExitCode = ExitCode.FAILED
    applied: Applied = Applied.NOT_A_POST

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickling, which would otherwise call ``__init__`` with the message as its only argument."""
        return _restored, (type(self), self.args, self.__dict__)


def _restored(kind: type[ReplicadError], args: tuple[object, ...], attributes: dict[str, object]) -> ReplicadError:
    """Rebuild a pickled error without calling its ``__init__``."""
    error = kind.__new__(kind, *args)
    error.__dict__.update(attributes)
    return error


class InvariantError(ReplicadError):
    """An internal invariant was violated, which indicates a bug in replicad. The node stops."""


def invariant(condition: bool, text: str) -> None:
    """Raise InvariantError unless ``condition`` is true. Unlike ``assert``, this also runs under ``python -O``."""
    if not condition:
        raise InvariantError(text)


class CommandRejected(ReplicadError):
    """An operator command cannot run in the cluster's current state. Nothing was changed.

    Attributes:
        remedy: The suggested fix, or an empty string.
        facts: Additional fields for JSON output.
    """

    def __init__(
        self,
        message: str,
        *,
        remedy: str = "",
        exit_code: ExitCode = ExitCode.TRY_AGAIN,
        facts: dict[str, object] | None = None,
    ) -> None:
        super().__init__(message)
        self.facts = facts or {}
        self.remedy = remedy
        self.exit_code = exit_code


# --- configuration, keys and data directory -------------------------------------------------------------------------


class OperatorError(ReplicadError):
    """A problem with the config, a key or the data directory that an operator must fix."""

    exit_code = ExitCode.CONFIG


class ConfigError(OperatorError):
    """The config is invalid, or a client's TLS files are unusable.

    Attributes:
        faults: One line per error, with its config key, line number and remedy.
    """

    def __init__(self, faults: list[str]) -> None:
        super().__init__("\n".join(faults))
        self.faults = faults


class CertificateDateError(ConfigError):
    """A certificate has expired or is not yet valid according to the local clock. The config is otherwise valid."""


class KeyFileError(OperatorError):
    """A key is missing or malformed, or its file is unreadable or accessible to other users."""


class DataDirectoryError(OperatorError):
    """The data directory is unusable or belongs to another cluster, node or release."""


class DirectoryInUseError(DataDirectoryError):
    """The data directory is in use by another process."""


class ExcludedError(OperatorError):
    """This node must stop because it was removed from the cluster or another instance of it is running.

    ``event`` is the name of the log event to emit.
    """

    def __init__(self, event: str, text: str) -> None:
        super().__init__(text)
        self.event = event


class BusyError(OperatorError):
    """The data directory or listen address is in use or not yet available."""

    exit_code = ExitCode.TRY_AGAIN


# --- other nodes ----------------------------------------------------------------------------------------------------


class PeerError(ReplicadError):
    """Data from a peer failed validation. The data is not applied, and the gRPC stream is closed.

    Attributes:
        reason: A stable identifier for the failed check, such as "signature", "gap" or "malformed".
    """

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


# --- proofs ---------------------------------------------------------------------------------------------------------


class VerificationError(ReplicadError):
    """A receipt or checkpoint failed verification.

    Attributes:
        check: A stable identifier for the failed check, as listed in docs/use/receipts.md.
        checkpoint: The rejected checkpoint if it was just received from the cluster, otherwise an empty string. Keep it
            as evidence.
    """

    exit_code = ExitCode.VERIFY_FAILED

    def __init__(self, check: str, text: str) -> None:
        super().__init__(text)
        self.check = check
        self.checkpoint = ""


class BadSignatureError(VerificationError):
    """A checkpoint's signature claims to be from a trusted key but fails verification.

    Unlike a signature from an unknown key, this cannot be explained by a key rotation.
    """


class OutdatedPolicyError(VerificationError):
    """A checkpoint is consistent but cannot be verified, because its signing keys or voters differ from the policy."""

    exit_code = ExitCode.POLICY_OUTDATED


# --- storage --------------------------------------------------------------------------------------------------------


class StorageError(ReplicadError):
    """Base class for storage errors."""

    exit_code = ExitCode.STORAGE


class DiskFullError(StorageError):
    """The disk is full (ENOSPC). The transaction was rolled back; reads still work."""


class DiskFailedError(StorageError):
    """A write or sync failed (EIO). The state of the disk is unknown, so the node stops."""


class CorruptionError(StorageError):
    """Data on disk differs from what was written.

    Attributes:
        offset: The offset of the first unreadable record, or None if the corruption is outside the records.
    """

    def __init__(self, text: str, *, offset: int | None = None) -> None:
        super().__init__(text)
        self.offset = offset


class DerivedDataCorruptionError(CorruptionError):
    """Data derived from the records, such as the Merkle tree, is corrupt. A scrub can locate and repair it."""


class TreeCorruptionError(DerivedDataCorruptionError):
    """The stored Merkle tree is incomplete or does not match the signed roots."""


class RootMismatchError(TreeCorruptionError):
    """Records have valid checksums but do not match the signed Merkle root, so the stored log must have been edited.

    Attributes:
        offsets: The offsets of the modified batch, or an empty range if a scrub is needed to locate it.
    """

    def __init__(self, text: str, *, offsets: range = range(0)) -> None:
        super().__init__(text, offset=offsets.start if offsets else None)
        self.offsets = offsets


class IdIndexCorruptionError(CorruptionError):
    """An ID index bucket is corrupt or missing. The node rebuilds it from its own records."""

    def __init__(self, row: int) -> None:
        super().__init__(f"bucket {row} of the ID index is corrupt")


class PromiseLostError(CorruptionError):
    """The node can no longer vote safely because it has lost track of what it promised and acknowledged."""

    def __init__(self, text: str) -> None:
        super().__init__(
            f"{text}; keep the files, which may be the only copy; if other nodes have the log, start the node with an "
            "empty data directory so that it replicates from them; otherwise restore a backup"
        )


class TargetError(StorageError):
    """The archive directory or bucket cannot be read or written. No data is lost, and the operation can be retried."""

    exit_code = ExitCode.TRY_AGAIN


class UnreadableFileError(TargetError):
    """A specific version of an archive file is unreadable. Other files and versions may still be readable."""


class ColdFileError(UnreadableFileError):
    """An archive file cannot be read because it is in cold storage, such as the S3 GLACIER storage class."""


class SpoolError(StorageError):
    """An AuditHandler's spool is full or contains a corrupt entry. The affected log record is lost."""


# --- requests -------------------------------------------------------------------------------------------------------


class PayloadErased(ValueError):
    """:meth:`Record.json` was called on an erased record."""


class ErrorVariant(StrEnum):
    """Identifies a special case of a ServiceError class that calls for a different remedy."""

    SOURCE_EVENT_ID = "SOURCE_EVENT_ID"  # NotFound: the sender's event ID is only part of the stored record ID
    NOT_OWNER = "NOT_OWNER"  # Forbidden: the caller has the role, but the consumer belongs to another principal
    LIMITED = "LIMITED"  # Forbidden: the caller has the role, but is limited to other streams
    OTHER_AUTHOR = "OTHER_AUTHOR"  # Erased: another principal wrote the erased record
    OTHER_HEADERS = "OTHER_HEADERS"  # IdConflict: the caller already stored this payload, but with different headers
    LOCKED_OUT = "LOCKED_OUT"  # RateLimited: the node blocked this address after too many failed authentications
    OLD_RELEASE = "OLD_RELEASE"  # the node or its master does not support the method or part of the request
    EVENT_TIME_DIFFERS = "EVENT_TIME_DIFFERS"  # Unavailable: the nodes have different search.event_time settings
    STREAMS_DIFFER = "STREAMS_DIFFER"  # Unavailable: the token's streams changed partway through the results
    QUERY_VERSION_DIFFERS = "QUERY_VERSION_DIFFERS"  # Unavailable: a search reached a node with newer matching rules
    UNCONFIRMED = "UNCONFIRMED"  # Unavailable or NotMaster: only a possibly stale read can succeed on this node
    NO_ISSUER_KEYS = "NO_ISSUER_KEYS"  # Unavailable: the node could not fetch the keys that verify a signed token
    UNGROUPABLE = "UNGROUPABLE"  # BadRequest: one record's values are too many or too ambiguous for a count's groups
    INVALID_QUERY = "INVALID_QUERY"  # BadRequest: ``offset`` is the character index of the error in the query


class ServiceError(ReplicadError):
    """Base class for request errors.

    Attributes:
        code: The HTTP status code.
        name: The stable error name used on the wire, such as "ID_CONFLICT".
        grpc_status: The name of the gRPC status code.
        applied: Whether the message is in the log. Read this from the instance rather than the class, because an
            earlier attempt that received no response can make it UNKNOWN.
        from_node: True if a node returned the error, as opposed to a failure in transit.
        message: A human-readable description of what happened and what to do.
        offset: For a post, the record's offset if it is in the log. For a read that hit corrupt or deleted records, the
            offset at which to resume. Otherwise None.
        nodes: The number of nodes that have the record on disk.
        master: The master's name, or "" if the responding node did not report one.
        master_address: The master's HOST:PORT, or "".
        retry_after_s: Seconds to wait before retrying, or None.
        id: The ID of the posted message, or "" if none has been assigned yet.
        variant: A stable identifier for a special case (see ``ErrorVariant``), or "".
    """

    code: ClassVar[int] = 500
    name: ClassVar[str] = "INTERNAL_SERVER_ERROR"
    grpc_status: ClassVar[str] = "INTERNAL"
    applied: Applied = Applied.UNKNOWN
    from_node = False

    def __init__(
        self,
        message: str = "",
        *,
        offset: int | None = None,
        nodes: int = 0,
        master: str = "",
        master_address: str = "",
        retry_after_s: float | None = None,
        id: str = "",
        variant: str = "",
    ) -> None:
        super().__init__(message or self.name)
        self.message = message or self.name
        self.offset = offset
        self.nodes = nodes
        self.master = master
        self.master_address = master_address
        self.retry_after_s = retry_after_s
        self.id = id
        self.variant = variant


class BadRequest(ServiceError):
    """The request is invalid and should not be retried."""

    code = 400
    name = "BAD_REQUEST"
    grpc_status = "INVALID_ARGUMENT"
    applied = Applied.NO
    exit_code = ExitCode.USAGE


class Unauthorized(ServiceError):
    """The token or certificate is missing or was rejected."""

    code = 401
    name = "UNAUTHORIZED"
    grpc_status = "UNAUTHENTICATED"
    applied = Applied.NO
    exit_code = ExitCode.DENIED


class Forbidden(ServiceError):
    """The caller is authenticated but not authorized, usually because a role is missing."""

    code = 403
    name = "FORBIDDEN"
    grpc_status = "PERMISSION_DENIED"
    applied = Applied.NO
    exit_code = ExitCode.DENIED


class NotFound(ServiceError):
    """The ID, offset or consumer does not exist.

    If an ID was not found and retention has deleted records, ``offset`` is the offset of the oldest remaining record.
    """

    code = 404
    name = "NOT_FOUND"
    grpc_status = "NOT_FOUND"
    applied = Applied.NOT_A_POST
    exit_code = ExitCode.NOT_FOUND


class IdConflict(ServiceError):
    """A different message with the same ID is already in the log, at ``offset``.

    A retry causes this if it rebuilds the message, for example with the current time. A new ID would then record the
    event twice, so compare the stored record first, and use a new ID only for a different event.
    """

    code = 409
    name = "ID_CONFLICT"
    grpc_status = "ALREADY_EXISTS"
    applied = Applied.NO
    exit_code = ExitCode.CONFLICT


class Erased(ServiceError):
    """The ID belongs to the erased record at ``offset``, so the message was neither compared nor stored.

    This is not an IdConflict, because code that resolves conflicts by choosing a new ID would undo the erasure.
    """

    code = 409
    name = "ERASED"
    grpc_status = "ALREADY_EXISTS"
    applied = Applied.NO
    exit_code = ExitCode.ERASED

    @property
    def is_own(self) -> bool:
        """Whether the caller wrote the erased record."""
        return self.variant != ErrorVariant.OTHER_AUTHOR


class OffsetExpired(ServiceError):
    """Retention has deleted the requested records. ``offset`` is the responding node's start offset."""

    code = 410
    name = "OFFSET_EXPIRED"
    grpc_status = "OUT_OF_RANGE"
    applied = Applied.NOT_A_POST
    exit_code = ExitCode.NOT_FOUND


class SizeMismatch(ServiceError):
    """The log size does not match the ``expected_size`` of a conditional post."""

    code = 412
    name = "SIZE_MISMATCH"
    grpc_status = "OUT_OF_RANGE"
    applied = Applied.NO
    exit_code = ExitCode.CONFLICT


class TooLarge(ServiceError):
    """The payload or request exceeds a size limit, which the error message identifies."""

    code = 413
    name = "TOO_LARGE"
    grpc_status = "INVALID_ARGUMENT"
    applied = Applied.NO
    exit_code = ExitCode.USAGE


class NotMaster(ServiceError):
    """The node is not the master. ``master`` and ``master_address`` identify the master, if known."""

    code = 421
    name = "NOT_MASTER"
    grpc_status = "FAILED_PRECONDITION"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class RateLimited(ServiceError):
    """The caller has exceeded a limit. Retry later, waiting ``retry_after_s`` if it is set."""

    code = 429
    name = "RATE_LIMITED"
    grpc_status = "RESOURCE_EXHAUSTED"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class InternalError(ServiceError):
    """A node or the client hit a bug, or a node returned an error that this release does not recognize."""

    code = 500
    name = "INTERNAL_SERVER_ERROR"
    grpc_status = "INTERNAL"
    applied = Applied.UNKNOWN


class Unavailable(ServiceError):
    """No node is reachable, or the cluster is temporarily unable to serve the request. Retry later."""

    code = 503
    name = "UNAVAILABLE"
    grpc_status = "UNAVAILABLE"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


#: Ends the message of an UNCONFIRMED error.
STALE_REMEDY = "; to accept a result that may be stale, read at the level `committed`"


@contextmanager
def without_stale_remedy() -> Iterator[None]:
    """Make the errors of a read that needs a master at any level stop suggesting a stale one."""
    try:
        yield
    except ServiceError as error:
        if error.variant != ErrorVariant.UNCONFIRMED:
            raise
        raise Unavailable(error.message.removesuffix(STALE_REMEDY), retry_after_s=error.retry_after_s) from error


class WriteConcernTimeout(ServiceError):
    """The message is in the master's log, but the write concern was not met before the timeout.

    ``offset`` is the record's offset, and ``nodes`` is the number of nodes that have stored it. Replication continues.
    Until a majority has stored the record, it can be lost if the master changes (docs/reference/semantics.md,
    "Posting").
    """

    code = 504
    name = "WRITE_CONCERN_TIMEOUT"
    grpc_status = "DEADLINE_EXCEEDED"
    applied = Applied.YES
    exit_code = ExitCode.CONCERN_TIMEOUT


class StorageFull(ServiceError):
    """There is not enough disk space for the message. Reads still work."""

    code = 507
    name = "STORAGE_FULL"
    grpc_status = "RESOURCE_EXHAUSTED"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class OutcomeUnknown(ServiceError):
    """The request timed out or the master stopped before responding, so the message may or may not be in the log."""

    code = 500
    name = "OUTCOME_UNKNOWN"
    grpc_status = "INTERNAL"
    applied = Applied.UNKNOWN
    exit_code = ExitCode.UNKNOWN_OUTCOME


#: Service error classes, keyed by wire name.
SERVICE_ERRORS: dict[str, type[ServiceError]] = {cls.name: cls for cls in ServiceError.__subclasses__()}
