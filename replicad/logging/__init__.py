"""A handler for Python's ``logging`` that posts log records to replicad. See :class:`AuditHandler`."""

from replicad.errors import SpoolError
from replicad.logging.handler import AuditHandler

__all__ = ["AuditHandler", "SpoolError"]
