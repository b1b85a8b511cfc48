"""Filter that determines the current stage of a CA rotation."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from ..module_utils.shapes import Json


def stage(files: Mapping[str, str]) -> Json:
    """Return a ``description`` of the current state and the ``possible`` stages to run next.

    Args:
        files: The decrypted contents of ca.key, ca-next.key and ca-next.crt, keyed by file name. Missing files are
            omitted.
    """
    if "ca.key" not in files:
        return {
            "description": "there is no ca.key: your own PKI issues the certificates, so replace the CA there",
            "possible": [],
        }
    if "ca-next.key" not in files or "ca-next.crt" not in files:
        return {"description": "no new CA exists yet", "possible": ["trust"]}
    if files["ca.key"] != files["ca-next.key"]:
        return {
            "description": "both CAs are trusted and the old one issues certificates",
            "possible": ["trust", "issue"],
        }
    return {"description": "the new CA issues certificates", "possible": ["issue", "drop"]}


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"ca_stage": stage}
