"""The controller's side of long waits; see module_utils/waiting.py."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from ansible.errors import AnsibleConnectionFailure

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables

T = TypeVar("T")

RECONNECT_ATTEMPTS = 6
RECONNECT_DELAY_S = 10


class LongAction(ActionBase):
    """Base class for actions that can take hours."""

    def show(self, task_vars: Variables, text: str) -> None:
        """Print a progress line immediately."""
        if not self._task.no_log:
            self._display.display(f"progress: [{self._task.delegate_to or task_vars['inventory_hostname']}] {text}")

    def reconnecting(self, task_vars: Variables, step: Callable[[], T]) -> T:
        """Run an idempotent step, retrying so that a brief network outage does not discard hours of work."""
        for _ in range(RECONNECT_ATTEMPTS):
            try:
                return step()
            except AnsibleConnectionFailure:
                self.show(task_vars, "connection lost; retrying")
                time.sleep(RECONNECT_DELAY_S)
        return step()


class ResumingAction(LongAction):
    """Reruns the task's module for as long as it is still waiting."""

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        super().run(tmp, task_vars)
        execute = partial(self._execute_module, task_vars=task_vars)
        result: Json = execute(module_args=dict(self._task.args))
        while "resume" in result:
            self.show(task_vars, result["progress"])
            arguments = {**self._task.args, "resume": result["resume"]}
            result = self.reconnecting(task_vars, partial(execute, module_args=arguments))
        return result
