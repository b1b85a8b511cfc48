"""One deliberate bug for each rule in life.py, to show that the harness detects violations."""

from __future__ import annotations

from typing import Any

from replicad.errors import ExitCode
from replicad.services.retention.expiry import Consent

#: For each rule, the attributes to patch and their replacements.
BUGS: dict[str, dict[str, Any]] = {
    # Retention uses the archiver's position instead of its deletion approval.
    "A": {"replicad.services.retention.expiry._allowed_by": lambda state, *_: Consent(state.position)},
    # Verification accepts genuine rows even if they are duplicated or in the wrong directory.
    "B": {
        "replicad.archive.verify._unproved": lambda *_: [],
        "replicad.archive.verify._repeated_records": lambda _: [],
    },
    # Early deletion is never detected.
    "C": {"replicad.admin.observations.MARGIN_S": 10**9},
    # A key rotation is reported as a rewritten log.
    "D": {"replicad.errors.OutdatedPolicyError.exit_code": ExitCode.VERIFY_FAILED},
    # A restore works only with the config that was in use when the records were written.
    "E": {
        "replicad.archive.keys.BatchKeys.verify_or_re_sign": lambda keys, batch, **_: keys._configured.check(batch, b"")
    },
}
