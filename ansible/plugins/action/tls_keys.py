"""Action plugin that implements the tls_keys module on the controller."""

from __future__ import annotations

from ansible.plugins.action import ActionBase

from ..filter.checks import listed
from ..filter.nodes import inventory_nodes
from ..module_utils.shapes import Json, Variables
from ..module_utils.tls import key_fingerprint
from ..plugin_utils.tls_keys import TlsKeys, keys_in_use

OPTIONS = {"directory": {"type": "str", "required": True}, "node": {"type": "str"}, "certificate": {"type": "str"}}


class ActionModule(ActionBase):
    """Updates tls-keys.yml in the fleet directory."""

    _requires_connection = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        result = super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        try:
            keys = TlsKeys(options["directory"])
            if options["certificate"]:
                _record(keys, options["node"], key_fingerprint(options["certificate"]))
            else:
                result["revoked"] = self._revoke(keys, options["directory"], task_vars)
            return {**result, "changed": keys.save(check_mode=self._task.check_mode)}
        except (OSError, ValueError) as error:
            return {**result, "failed": True, "msg": str(error)}

    def _revoke(self, keys: TlsKeys, directory: str, task_vars: Variables) -> list[str]:
        hostvars = task_vars["hostvars"]
        surveys = {}
        excluded = []
        for node in inventory_nodes(task_vars["groups"], hostvars, directory):
            if node["host"] in task_vars["ansible_play_hosts"]:
                surveys[node["name"]] = hostvars[node["host"]]["replicad_host"]
            elif node["stage"] != "left":
                excluded.append(node["host"])
        before = set(keys.revoked)
        keys.revoke_unused(surveys)
        if excluded and keys.revoked != before:
            self._display.warning(
                f"This run revokes TLS keys, but not on {listed(excluded)}. Run replicad.cluster.deploy without --limit"
            )
        if unfinished := [node for node in surveys if len(keys.of(node)) > 1]:
            self._display.warning(
                f"The previous TLS key of {listed(unfinished)} was not revoked, because the new one is not in use."
                " Check replicad-cli status, and run replicad.cluster.deploy"
            )
        return sorted(keys.revoked.difference(*map(keys_in_use, surveys.values())))


def _record(keys: TlsKeys, node: str, key: str) -> None:
    if key in keys.revoked:
        raise ValueError(
            f"The TLS key for {node} has been revoked. Set replicad_tls_key and replicad_tls_certificate to a new key"
            " and its certificate, and run the playbook again"
        )
    keys.add(node, {key})
