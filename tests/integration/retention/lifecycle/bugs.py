"""One planted bug for each rule of :mod:`tests.integration.retention.lifecycle.life`, to show that the rule can fail."""

from __future__ import annotations

from typing import Any

from replicad.errors import ExitCode
from replicad.services.retention.expiry import Consent

#: By rule: what is replaced, and by what.
BUGS: dict[str, dict[str, Any]] = {
    # Retention follows the position.
    "A": {"replicad.services.retention.expiry._allowed_by": lambda state, *_: Consent(state.position)},
    # True rows count in any folder, and any number of times.
    "B": {
        "replicad.archive.verify._unproved": lambda *_: [],
        "replicad.archive.verify._repeated_records": lambda _: [],
    },
    # No drop is early.
    "C": {"replicad.admin.observations.MARGIN_S": 10**9},
    # A new key looks like a rewrite.
    "D": {"replicad.errors.OutdatedPolicyError.exit_code": ExitCode.VERIFY_FAILED},
    # A restore needs a former config.
    "E": {
        "replicad.archive.keys.BatchKeys.verify_or_re_sign": lambda keys, batch, **_: keys._configured.check(
            batch, b""
        )
    },
}
