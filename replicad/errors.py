"""All exceptions of replicad, with their status codes and exit codes.

Each branch of the tree has its own cause: the configuration (:class:`OperatorError`), another node
(:class:`PeerError`), the disk (:class:`StorageError`), a request (:class:`ServiceError`), a proof
(:class:`VerificationError`) or a bug in replicad (:class:`InvariantError`).

Service errors are the same classes on both sides of the wire: the server raises them, the
codec turns them into a gRPC status with an ``ErrorDetail``, and the client library raises the same class again.

The master is the node that accepts posts. The write concern is how many nodes must have a message before its post
succeeds. Retention drops old records, and the begin of a log is the oldest offset that it keeps. A checkpoint is a
signed statement of the log's size and hash, a receipt proves one record, and a policy lists the keys that a verifier
trusts. A promise is a node's vote for a master, kept on disk.

Example:
    >>> posted = await client.post("first", id="order-19")
    >>> try:
    ...     await client.post("second", id="order-19")
    ... except ServiceError as error:
    ...     print(error.name, error.applied, error.offset == posted.offset)
    ID_CONFLICT no True
"""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import Any, ClassVar


class Applied(StrEnum):
    """Whether the message of a failed post is in the log.

    Attributes:
        NO: It is not in the log, and this post will not add it.
        YES: It is in the master's log, but the write concern was not met in time.
        UNKNOWN: Call ``outcome(id)``, or post the message again with the same id.
        NOT_A_POST: The call that has failed was no post.
    """

    NO = "no"
    YES = "yes"
    UNKNOWN = "unknown"
    NOT_A_POST = "-"


class ExitCode(IntEnum):
    """Exit codes of ``replicad`` and ``replicad-cli``."""

    OK = 0
    FAILED = 1  # a bug in replicad, or an internal error of the server
    USAGE = 2  # the command line or the request is wrong
    CONFIG = 3  # the config, a key file or the data directory has an error
    DENIED = 4  # credentials are missing or wrong, or the role is missing
    NOT_FOUND = 5
    CONFLICT = 6  # the log has another message with this id
    TRY_AGAIN = 7  # nothing was applied: no master, unavailable, rate limited or disk full
    CONCERN_TIMEOUT = 8  # applied, but the write concern was not met within the timeout
    UNKNOWN_OUTCOME = 9  # the message may or may not be in the log
    VERIFY_FAILED = 10  # verification of a log, a backup, a receipt or a checkpoint failed
    STORAGE = 11  # the disk failed, or the data on it is damaged
    NO_POSTS = 12  # the nodes answer, but a post with the default write concern cannot commit, or the log has forked
    CHECK_FAILED = 13  # a check of `replicad-cli doctor` failed
    POLICY_OUTDATED = 14  # the proof is consistent, but the policy does not know the keys that have signed it
    DROPPED = 15  # an auditor's check has found dropped records, and has no retention period to judge them by


class ReplicadError(Exception):
    """Base class of all exceptions of replicad.

    Attributes:
        exit_code: The code with which a program of replicad exits after this error.
        applied: Whether the message of a failed post is in the log.
    """

    exit_code: ExitCode = ExitCode.FAILED
    applied: Applied = Applied.NOT_A_POST

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickle, which would call ``__init__`` with the text only."""
        return _restored, (type(self), self.args, self.__dict__)


def _restored(kind: type[ReplicadError], args: tuple[object, ...], attributes: dict[str, object]) -> ReplicadError:
    """Rebuild a pickled error without calling its ``__init__``."""
    error = kind.__new__(kind, *args)
    error.__dict__.update(attributes)
    return error


class InvariantError(ReplicadError):
    """A bug in replicad: one of its own invariants is broken. The node stops."""


def invariant(condition: bool, text: str) -> None:
    """Raise InvariantError unless ``condition`` is true, also under ``python -O``."""
    if not condition:
        raise InvariantError(text)


class CommandRejected(ReplicadError):
    """An operator's command is not possible in the current state of the cluster, and has changed nothing.

    Attributes:
        remedy: What the operator can do, or "".
    """

    def __init__(self, message: str, *, remedy: str = "", exit_code: ExitCode = ExitCode.TRY_AGAIN) -> None:
        super().__init__(message)
        self.remedy = remedy
        self.exit_code = exit_code


# --- configuration, keys and data directory -------------------------------------------------------------------------


class OperatorError(ReplicadError):
    """An operator must correct the config, a key or the data directory."""

    exit_code = ExitCode.CONFIG


class ConfigError(OperatorError):
    """The config has errors, or the TLS files of a client cannot be used.

    Attributes:
        faults: A line for each error, with its key, line number and remedy.
    """

    def __init__(self, faults: list[str]) -> None:
        super().__init__("\n".join(faults))
        self.faults = faults


class CertificateDateError(ConfigError):
    """The only error is a certificate that is not valid yet, or has expired, by this host's clock."""


class KeyFileError(OperatorError):
    """A key is missing or malformed, or its file can't be read or is open to other users."""


class DataDirectoryError(OperatorError):
    """The data directory can't be used, or belongs to another cluster, node or release."""


class DirectoryInUseError(DataDirectoryError):
    """Another process uses the data directory."""


class ExcludedError(OperatorError):
    """The cluster has removed this node, or has another instance of it. ``event`` names the log event."""

    def __init__(self, event: str, text: str) -> None:
        super().__init__(text)
        self.event = event


class BusyError(OperatorError):
    """The data directory or the listen address is in use, or not available yet."""

    exit_code = ExitCode.TRY_AGAIN


# --- other nodes ----------------------------------------------------------------------------------------------------


class PeerError(ReplicadError):
    """Data from a peer failed a check. It was not applied, and the stream ends.

    Attributes:
        reason: A stable name of the check, such as "signature", "gap" or "malformed".
    """

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


# --- proofs ---------------------------------------------------------------------------------------------------------


class VerificationError(ReplicadError):
    """Verification of a receipt or a checkpoint failed.

    Attributes:
        check: A stable name of the failed check. docs/use/receipts.md lists them.
        checkpoint: The note that a cluster has just sent, if it was refused; otherwise "". Keep it as evidence.
    """

    exit_code = ExitCode.VERIFY_FAILED

    def __init__(self, check: str, text: str) -> None:
        super().__init__(text)
        self.check = check
        self.checkpoint = ""


class BadSignatureError(VerificationError):
    """A checkpoint carries an invalid signature of a trusted key, which no key rotation can explain."""


class OutdatedPolicyError(VerificationError):
    """A checkpoint is consistent, but was signed by other keys or voters than the policy's. Nothing is proved."""

    exit_code = ExitCode.POLICY_OUTDATED


# --- storage --------------------------------------------------------------------------------------------------------


class StorageError(ReplicadError):
    """Base class of disk errors."""

    exit_code = ExitCode.STORAGE


class DiskFullError(StorageError):
    """The disk is full (ENOSPC). The transaction was rolled back; reads still work."""


class DiskFailedError(StorageError):
    """A write or sync failed (EIO). The state of the disk is unknown, so the node stops."""


class CorruptionError(StorageError):
    """Data on disk is not what was written.

    Attributes:
        offset: The first record that cannot be read; None if the damage is outside the records.
    """

    def __init__(self, text: str, *, offset: int | None = None) -> None:
        super().__init__(text)
        self.offset = offset


class DerivedDataCorruptionError(CorruptionError):
    """Data that is computed from the records is damaged. A scrub finds the place, and repairs it."""


class TreeCorruptionError(DerivedDataCorruptionError):
    """The stored Merkle tree does not match the signed roots, or a part of it is lost."""


class RootMismatchError(TreeCorruptionError):
    """Records with valid checksums do not give the signed root, so somebody has edited the file.

    Attributes:
        offsets: Those of the edited batch; empty if only a scrub can tell the place.
    """

    def __init__(self, text: str, *, offsets: range = range(0)) -> None:
        super().__init__(text, offset=offsets.start if offsets else None)
        self.offsets = offsets


class IdIndexCorruptionError(CorruptionError):
    """A bucket of the index of ids is damaged or missing. The node rebuilds it from its own records."""

    def __init__(self, row: int) -> None:
        super().__init__(f"bucket {row} of the index of ids is damaged")


class PromiseLostError(CorruptionError):
    """The record of the node's promises and acknowledgements is lost, so its vote could contradict an earlier one."""

    def __init__(self, text: str) -> None:
        super().__init__(
            f"{text}; keep the files, which may be the only copy; if other nodes have the log, start the node with an "
            "empty data directory: it gets the log from them; otherwise restore a backup"
        )


class TargetError(StorageError):
    """The directory or bucket of an archive cannot be read or written. Nothing is lost; try again."""

    exit_code = ExitCode.TRY_AGAIN


class UnreadableFileError(TargetError):
    """One version of one file of an archive cannot be read. Others may be."""


class ColdFileError(UnreadableFileError):
    """The file is in cold storage, such as the class GLACIER of S3."""


class SpoolError(StorageError):
    """The spool of an AuditHandler is full, or has a damaged entry. The log record is lost."""


# --- requests -------------------------------------------------------------------------------------------------------


class ErrorVariant(StrEnum):
    """A special case of a class of ServiceError, which needs another remedy than the rest of its class."""

    SOURCE_EVENT_ID = "SOURCE_EVENT_ID"  # NotFound: a sender's id of an event, which is stored under a longer id
    NOT_OWNER = "NOT_OWNER"  # Forbidden: the caller has the role, but the consumer belongs to another principal
    LIMITED = "LIMITED"  # Forbidden: the caller has the role, but is limited to other streams
    LOCKED_OUT = "LOCKED_OUT"  # RateLimited: this node refuses the address after too many failed authentications
    OLD_RELEASE = "OLD_RELEASE"  # the node or its master does not know the method, or a part of the request
    EVENT_TIME_DIFFERS = "EVENT_TIME_DIFFERS"  # Unavailable: the nodes differ in the setting search.event_time
    STREAMS_DIFFER = "STREAMS_DIFFER"  # Unavailable: the token's streams have changed between two parts of an answer
    INVALID_QUERY = "INVALID_QUERY"  # BadRequest: ``offset`` is the number of the query's characters before the fault


class ServiceError(ReplicadError):
    """Base class of the errors that a request can end with.

    Attributes:
        code: The HTTP status code of the class.
        name: The stable name of the class on the wire, such as "ID_CONFLICT".
        grpc_status: The name of its gRPC status code.
        applied: Whether the message is in the log. Read it from the error, not from its class: an earlier attempt
            without an answer can make it UNKNOWN.
        from_node: It is the answer of a node, not a failure on the way there.
        message: What has happened and what to do, for people.
        offset: After a post, the offset of the record if it is in the log. After a read that has met damaged or dropped
            records, the offset at which to continue. Otherwise None.
        nodes: The number of nodes that have the record on disk.
        master: The name of the master, or "" if the node that answered does not name one.
        master_address: Its HOST:PORT, or "".
        retry_after_s: How many seconds to wait before a retry, or None.
        id: The id of the posted message; "" if it has none yet.
        variant: The stable name of a special case of the class (see ``ErrorVariant``), or "".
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
    """The request is invalid. Sending it again does not help."""

    code = 400
    name = "BAD_REQUEST"
    grpc_status = "INVALID_ARGUMENT"
    applied = Applied.NO
    exit_code = ExitCode.USAGE


class Unauthorized(ServiceError):
    """The token or the certificate is missing, or is not accepted."""

    code = 401
    name = "UNAUTHORIZED"
    grpc_status = "UNAUTHENTICATED"
    applied = Applied.NO
    exit_code = ExitCode.DENIED


class Forbidden(ServiceError):
    """The caller is known, but may not do this. Usually it lacks a role."""

    code = 403
    name = "FORBIDDEN"
    grpc_status = "PERMISSION_DENIED"
    applied = Applied.NO
    exit_code = ExitCode.DENIED


class NotFound(ServiceError):
    """There is no such id, offset or consumer. For an id, ``offset`` is the begin of a log that has dropped records."""

    code = 404
    name = "NOT_FOUND"
    grpc_status = "NOT_FOUND"
    applied = Applied.NOT_A_POST
    exit_code = ExitCode.NOT_FOUND


class IdConflict(ServiceError):
    """The log has another message with this id, at ``offset``."""

    code = 409
    name = "ID_CONFLICT"
    grpc_status = "ALREADY_EXISTS"
    applied = Applied.NO
    exit_code = ExitCode.CONFLICT


class OffsetExpired(ServiceError):
    """Retention has dropped the records. ``offset`` is the begin of the log on the node that answered."""

    code = 410
    name = "OFFSET_EXPIRED"
    grpc_status = "OUT_OF_RANGE"
    applied = Applied.NOT_A_POST
    exit_code = ExitCode.NOT_FOUND


class SizeMismatch(ServiceError):
    """The log does not have the ``expected_size`` of a conditional post."""

    code = 412
    name = "SIZE_MISMATCH"
    grpc_status = "OUT_OF_RANGE"
    applied = Applied.NO
    exit_code = ExitCode.CONFLICT


class TooLarge(ServiceError):
    """The payload or the request is larger than a limit. The message names the limit."""

    code = 413
    name = "TOO_LARGE"
    grpc_status = "INVALID_ARGUMENT"
    applied = Applied.NO
    exit_code = ExitCode.USAGE


class NotMaster(ServiceError):
    """The node is not the master. ``master`` and ``master_address`` name the master if the node knows it."""

    code = 421
    name = "NOT_MASTER"
    grpc_status = "FAILED_PRECONDITION"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class RateLimited(ServiceError):
    """The caller has exceeded one of its limits. Try again, after ``retry_after_s`` if that is set."""

    code = 429
    name = "RATE_LIMITED"
    grpc_status = "RESOURCE_EXHAUSTED"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class InternalError(ServiceError):
    """A node or the client has a bug, or a node has sent an error that this release does not know."""

    code = 500
    name = "INTERNAL_SERVER_ERROR"
    grpc_status = "INTERNAL"
    applied = Applied.UNKNOWN


class Unavailable(ServiceError):
    """No node can be reached, or the cluster cannot serve the request now. Try again later."""

    code = 503
    name = "UNAVAILABLE"
    grpc_status = "UNAVAILABLE"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class WriteConcernTimeout(ServiceError):
    """The message is in the master's log at ``offset``, but only ``nodes`` nodes had it on disk in time.

    Replication goes on. Until a majority has the record, it can be lost if another node becomes the master
    (docs/understand/semantics.md, "Posting").
    """

    code = 504
    name = "WRITE_CONCERN_TIMEOUT"
    grpc_status = "DEADLINE_EXCEEDED"
    applied = Applied.YES
    exit_code = ExitCode.CONCERN_TIMEOUT


class StorageFull(ServiceError):
    """The disk has no room for the message. Reads still work."""

    code = 507
    name = "STORAGE_FULL"
    grpc_status = "RESOURCE_EXHAUSTED"
    applied = Applied.NO
    exit_code = ExitCode.TRY_AGAIN


class OutcomeUnknown(ServiceError):
    """No answer came within the timeout, or the master stopped meanwhile: the message may or may not be in the log."""

    code = 500
    name = "OUTCOME_UNKNOWN"
    grpc_status = "INTERNAL"
    applied = Applied.UNKNOWN
    exit_code = ExitCode.UNKNOWN_OUTCOME


#: All service errors by their name on the wire.
SERVICE_ERRORS: dict[str, type[ServiceError]] = {cls.name: cls for cls in ServiceError.__subclasses__()}
