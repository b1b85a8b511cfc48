"""Action plugin that runs host_info without removing a failed or unreachable host from the play."""

from __future__ import annotations

from contextlib import suppress

from ansible.errors import AnsibleError

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables


class ActionModule(ActionBase):
    """Runs host_info and returns any failure as ``error``."""

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        super().run(tmp, task_vars)
        try:
            result: Json = self._execute_module(module_name="replicad.cluster.host_info", task_vars=task_vars)
        except AnsibleError as error:
            return {"error": str(error)}
        if result.get("failed"):
            return {"error": f"{result.get('msg', '')} {result.get('module_stderr', '')}".strip()}
        return result

    def cleanup(self, force: bool = False) -> None:
        with suppress(AnsibleError):
            super().cleanup(force)
