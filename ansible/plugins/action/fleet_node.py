"""Action plugin that implements the fleet_node module on the controller."""

from __future__ import annotations

import json

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables
from ..plugin_utils.fleet import EVENTS, record_event

OPTIONS = {
    "directory": {"type": "str", "required": True},
    "node": {"type": "str", "required": True},
    "event": {"type": "str", "required": True, "choices": list(EVENTS)},
    "value": {"type": "raw"},
}


class ActionModule(ActionBase):
    """Applies an event to a node's record in the fleet directory."""

    _requires_connection = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        result = super().run(tmp, task_vars)
        options = json.loads(json.dumps(self.validate_argument_spec(OPTIONS)[1]))  # YAML cannot dump Ansible's types
        try:
            arguments = options["directory"], options["node"], options["event"], options["value"]
            return {**result, "changed": record_event(*arguments, check_mode=self._task.check_mode)}
        except (OSError, ValueError) as error:
            return {**result, "failed": True, "msg": f"{options['node']}: {error}"}
