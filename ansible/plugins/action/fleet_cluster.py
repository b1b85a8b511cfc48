"""Action plugin that implements the fleet_cluster module on the controller."""

from __future__ import annotations

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables
from ..plugin_utils.fleet import update_cluster

OPTIONS = {"directory": {"type": "str", "required": True}, "log_id": {"type": "str"}}


class ActionModule(ActionBase):
    """Updates cluster.yml in the fleet directory."""

    _requires_connection = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        result = super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        changed = update_cluster(options["directory"], log_id=options["log_id"], check_mode=self._task.check_mode)
        return {**result, "changed": changed}
