"""The action of the module fleet_token. It runs on the controller."""

from __future__ import annotations

from ansible.plugins.action import ActionBase

from ..plugin_utils.fleet import create_id_key, create_token

CREATORS = {"token": create_token, "id_key": create_id_key}
OPTIONS = {
    "path": {"type": "path", "required": True},
    "kind": {"type": "str", "default": "token", "choices": list(CREATORS)},
}


class ActionModule(ActionBase):
    """Loaded by Ansible."""

    _requires_connection = False

    def run(self, tmp=None, task_vars=None):
        result = super().run(tmp, task_vars)
        _, given = self.validate_argument_spec(OPTIONS)
        create = CREATORS[given["kind"]]
        return {**result, "changed": create(given["path"], check_mode=self._task.check_mode)}
