"""Route a request's entries to streams (log/streams.py).

By default, all entries go to the stream specified in the request, or else to the token's only stream. A batch request
can instead route each entry by appending one of its values, such as a customer name, to a prefix: ``tenant.`` plus
``acme`` selects ``tenant.acme``.

The value is untrusted, and entries with an invalid value go to ``tenant._unassigned``. Rejecting them would make the
sender discard the batch or retry forever, and normalizing the value is unsafe because ``Acme`` and ``acme`` may be
different customers.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Self

from replicad.errors import ErrorVariant, Forbidden
from replicad.log.streams import ALL_STREAMS, MAX_STREAM_CHARS, Streams

UNASSIGNED = "_unassigned"

# Dots are not allowed, because acme.x would fall under another tenant's tenant.acme.* streams. A leading "_" is
# reserved for UNASSIGNED.
_IS_VALUE = re.compile("[a-z0-9-][a-z0-9_-]*").fullmatch


@dataclass(frozen=True, slots=True)
class Routing:
    """Stream routing for one request.

    Attributes:
        default: The stream for entries that do not select one, or "" for no stream.
        prefix: The dot-terminated prefix for selected values, or "" if entries are not routed individually.
        allowed: The streams that the token can access.
    """

    default: str = ""
    prefix: str = ""
    allowed: Streams = ALL_STREAMS

    def for_token(self, allowed: Streams) -> Self:
        """Return a copy of this routing that is restricted to the streams that a token can access.

        Raises:
            Forbidden: The token cannot access the default stream. This is checked up front so that the mistake is
                caught during setup. Otherwise, the first unroutable entry would block the sender later.
        """
        default = self.default or allowed.only_name
        if allowed.includes(default):
            return replace(self, default=default, allowed=allowed)
        if self.prefix:
            text = (
                f"the token cannot access stream {default}, which receives unroutable entries;"
                f" grant access to that stream or to {self.prefix}*"
            )
        elif default:
            text = f"the token cannot access stream {default}; add it to the token, or specify another stream"
        else:
            text = "the token has several streams; add stream=NAME to the URL, or use a token with one stream"
        raise Forbidden(text, variant=ErrorVariant.LIMITED)

    def stream_for(self, value: str) -> str:
        """Return the stream selected by an entry's ``stream_from`` value, falling back to the default stream."""
        if self.prefix and len(self.prefix) + len(value) <= MAX_STREAM_CHARS and _IS_VALUE(value):
            stream = self.prefix + value
            if self.allowed.includes(stream):
                return stream
        return self.default
