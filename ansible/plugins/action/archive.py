"""Action plugin for the archive module."""

from __future__ import annotations

import json
from collections.abc import Mapping

from ..module_utils.shapes import Json, Variables
from ..plugin_utils.resuming import ResumingAction


class ActionModule(ResumingAction):
    """Shows progress while the module waits."""

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        # Ansible censors each value of a no_log dict wherever it occurs in the result, so a value such as "1" would
        # garble the policy and the size. As a single string, the variables are hidden without matching anything.
        variables = self._task.args.get("variables")
        if isinstance(variables, Mapping):
            self._task.args["variables"] = json.dumps({name: str(value) for name, value in variables.items()})
        return super().run(tmp, task_vars=task_vars)
