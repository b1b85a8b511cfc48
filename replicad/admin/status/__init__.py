"""Ask all nodes for their status, and judge the cluster. The CLI, the gateway and `doctor` all use this.

1. :func:`survey` asks all nodes (asking.py).
2. :func:`rows_of` combines their answers into one row for each node (rows.py).
3. :func:`verdict_of` finds the most serious problem in the rows (checks.py).
4. :func:`node_fields` gives a row its form in JSON (fields.py).
"""

from replicad.admin.status.checks import verdict_of
from replicad.admin.status.failover import failover_text, fault_tolerance_of
from replicad.admin.status.fields import node_fields
from replicad.admin.status.retention import retention_text
from replicad.admin.status.rows import NORMAL_STATES, UNKNOWN_NAME, Condition, Row, open_master, rows_of, statuses_of
from replicad.admin.status.survey import Answer, Ask, ask_all, reaches_size, survey
from replicad.admin.status.verdict import Verdict

__all__ = [
    "NORMAL_STATES",
    "UNKNOWN_NAME",
    "Answer",
    "Ask",
    "Condition",
    "Row",
    "Verdict",
    "ask_all",
    "failover_text",
    "fault_tolerance_of",
    "node_fields",
    "open_master",
    "reaches_size",
    "retention_text",
    "rows_of",
    "statuses_of",
    "survey",
    "verdict_of",
]
