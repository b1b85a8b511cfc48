"""Collect the status of all nodes and assess cluster health. Used by the CLI, the gateway and `doctor`.

1. :func:`survey` queries all nodes (survey.py).
2. :func:`rows_of` merges their responses into one row per node (rows.py).
3. :func:`verdict_of` finds the most serious problem in the rows (checks.py).
4. :func:`node_fields` converts a row to JSON fields (fields.py).
"""

from replicad.admin.status.checks import verdict_of
from replicad.admin.status.failover import failover_text, fault_tolerance_of
from replicad.admin.status.fields import node_fields
from replicad.admin.status.retention import retention_text
from replicad.admin.status.rows import NORMAL_STATES, UNKNOWN_NAME, Condition, Row, open_master, rows_of, statuses_of
from replicad.admin.status.survey import StatusFetcher, StatusResult, fetch_statuses, reaches_size, survey
from replicad.admin.status.timestamps import timestamp_text
from replicad.admin.status.verdict import Verdict

__all__ = [
    "NORMAL_STATES",
    "UNKNOWN_NAME",
    "Condition",
    "Row",
    "StatusFetcher",
    "StatusResult",
    "Verdict",
    "failover_text",
    "fault_tolerance_of",
    "fetch_statuses",
    "node_fields",
    "open_master",
    "reaches_size",
    "retention_text",
    "rows_of",
    "statuses_of",
    "survey",
    "timestamp_text",
    "verdict_of",
]
