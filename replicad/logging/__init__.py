"""A handler for Python's ``logging`` that posts log records to replicad.

>>> logging.getLogger("audit").addHandler(AuditHandler(spool="/var/lib/shop/audit"))
"""

from replicad.errors import SpoolError
from replicad.logging.handler import AuditHandler

__all__ = ["AuditHandler", "SpoolError"]
