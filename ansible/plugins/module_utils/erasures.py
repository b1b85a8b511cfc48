"""Public erasure keys, and the order files of release 0.6."""

from __future__ import annotations

import re

OLD_FILE = "erasures.jsonl"
OLD_NODE_FILE = f"/etc/replicad/{OLD_FILE}"
OLD_ARCHIVER_FILE = f"/etc/replicad-archive/{OLD_FILE}"
PUBLIC_KEY = re.compile(r"erasure\+[0-9a-f]{8}\+([A-Za-z0-9+/]{44})")


def erasure_keys_in(text: str) -> list[str]:
    """Return the erasure keys in a node's configuration or an archiver's settings. Hosts may not have a YAML parser."""
    without_comments = re.sub(r"(?m)(^|\s)#.*", "", text)
    setting = re.search(r"(?m)^(erasure_keys:|REPLICAD_ERASURE_KEYS=).*(\n([ -].*)?)*", without_comments)
    return [key[0] for key in PUBLIC_KEY.finditer(setting[0])] if setting else []
