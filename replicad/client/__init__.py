"""The replicad client library.

Use :class:`Client` in synchronous code and :class:`AsyncClient`, which has the same methods, with asyncio.
:class:`Encryption` holds the keys for end-to-end encryption, and :func:`verify_receipt` checks receipts without a
client. When a post fails, the error's ``applied`` attribute indicates whether the message is in the log. Only the names
exported by this module are public.

Example:
    >>> with Client() as client:  # uses REPLICAD_ADDRESS and AUTH_TOKEN
    ...     posted = client.post("hello", write_concern="majority")
    ...     print(client.get(posted.id).text)
    hello
"""

import replicad.client.os_fork  # noqa: F401 - must precede any import of gRPC
from replicad.client.aio import AsyncClient
from replicad.client.alerts import Alert
from replicad.client.consumers import AsyncSubscription
from replicad.client.encryption import Encryption
from replicad.client.explanation import Explanation
from replicad.client.read.counting import CountRow, Counts, Field, RecentFields
from replicad.client.sync import Client, Subscription
from replicad.client.types import (
    NewMaster,
    NewMessage,
    NodeKey,
    NodeStatus,
    Outcome,
    Posted,
    PostResult,
    Principal,
    Problem,
    Receipt,
    Status,
    TimelinePage,
)
from replicad.errors import (
    Applied,
    BadRequest,
    ConfigError,
    Erased,
    Forbidden,
    IdConflict,
    InternalError,
    KeyFileError,
    NotFound,
    NotMaster,
    OffsetExpired,
    OutcomeUnknown,
    OutdatedPolicyError,
    PayloadErased,
    PeerError,
    RateLimited,
    ReplicadError,
    ServiceError,
    SizeMismatch,
    StorageFull,
    TooLarge,
    Unauthorized,
    Unavailable,
    VerificationError,
    WriteConcernTimeout,
)
from replicad.log.checkpoint import Checkpoint
from replicad.log.receipt import Verified, verify_receipt
from replicad.progress import Progress
from replicad.query.hints import Hint
from replicad.wire.consumers import Consumer
from replicad.wire.evidence import Evidence, verify_evidence
from replicad.wire.records import Record

__all__ = [
    "Alert",
    "Applied",
    "AsyncClient",
    "AsyncSubscription",
    "BadRequest",
    "Checkpoint",
    "Client",
    "ConfigError",
    "Consumer",
    "CountRow",
    "Counts",
    "Encryption",
    "Erased",
    "Evidence",
    "Explanation",
    "Field",
    "Forbidden",
    "Hint",
    "IdConflict",
    "InternalError",
    "KeyFileError",
    "NewMaster",
    "NewMessage",
    "NodeKey",
    "NodeStatus",
    "NotFound",
    "NotMaster",
    "OffsetExpired",
    "Outcome",
    "OutcomeUnknown",
    "OutdatedPolicyError",
    "PayloadErased",
    "PeerError",
    "PostResult",
    "Posted",
    "Principal",
    "Problem",
    "Progress",
    "RateLimited",
    "Receipt",
    "RecentFields",
    "Record",
    "ReplicadError",
    "ServiceError",
    "SizeMismatch",
    "Status",
    "StorageFull",
    "Subscription",
    "TimelinePage",
    "TooLarge",
    "Unauthorized",
    "Unavailable",
    "VerificationError",
    "Verified",
    "WriteConcernTimeout",
    "verify_evidence",
    "verify_receipt",
]
