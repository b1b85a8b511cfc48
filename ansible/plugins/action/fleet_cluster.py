"""Action plugin that implements the fleet_cluster module on the controller."""

from __future__ import annotations

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables
from ..plugin_utils.fleet import save_policy, update_cluster

OPTIONS = {
    "directory": {"type": "str", "required": True},
    "log_id": {"type": "str"},
    "policy": {"type": "str"},
    "recovered": {"type": "bool", "default": False},
}


class ActionModule(ActionBase):
    """Updates cluster.yml and the policies in the fleet directory."""

    _requires_connection = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        result = super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        directory = options["directory"]
        check_mode = self._task.check_mode
        changed = update_cluster(
            directory, log_id=options["log_id"], recovered=options["recovered"], check_mode=check_mode
        )
        if options["policy"]:
            changed |= save_policy(directory, options["policy"], check_mode=check_mode)
        return {**result, "changed": changed}
