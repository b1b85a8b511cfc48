"""The filter that finds the current stage of a CA change."""

from __future__ import annotations


def stage(stats):
    """Return a ``description`` and the ``possible`` stages from stat of ca.key, ca-next.key, ca-next.crt."""
    key, next_key, next_certificate = stats[:3]
    if not key["exists"]:
        return {
            "description": "there is no ca.key: your own PKI issues the certificates, so replace the CA there",
            "possible": [],
        }
    if not (next_key["exists"] and next_certificate["exists"]):
        return {"description": "no new CA exists yet", "possible": ["trust"]}
    if key["checksum"] != next_key["checksum"]:
        return {
            "description": "both CAs are trusted and the old one issues certificates",
            "possible": ["trust", "issue"],
        }
    return {"description": "the new CA issues certificates", "possible": ["issue", "drop"]}


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        return {"ca_stage": stage}
