"""An output format that shows only changes, messages and errors, and ends with the playbook's summary."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, NamedTuple

from ansible.plugins.callback.default import CallbackModule as Default

from ansible import constants

DOCUMENTATION = r"""
name: brief
type: stdout
short_description: Show only changes, messages and errors
description:
  - Prints one line for each play and each change. Each error is printed once, at the end, followed by the summary.
  - With C(-v), the output is the same as that of the default callback.
extends_documentation_fragment:
  - default_callback
  - result_format_callback
author: replicad maintainers
"""
SUMMARY_TASK = "Summary"  # in roles/replicad/tasks/summary.yml


class _Error(NamedTuple):
    host: str
    task: str
    text: str


def _unless_verbose(method: Callable[..., None]) -> Callable[..., None]:
    """Use the default callback's method of the same name if the user has passed -v."""

    @wraps(method)
    def choose(self: Any, *args: Any, **kwargs: Any) -> None:
        chosen = getattr(Default, method.__name__) if self._display.verbosity else method
        chosen(self, *args, **kwargs)

    return choose


class CallbackModule(Default):
    """Implements the callback."""

    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "stdout"
    CALLBACK_NAME = "replicad.cluster.brief"

    def __init__(self) -> None:
        super().__init__()
        self._play_name = ""
        self._shown_play_name = ""
        self._errors: list[_Error] = []
        self._summary = ""

    @_unless_verbose
    def v2_playbook_on_play_start(self, play: Any) -> None:
        self._play = play
        self._play_name = play.get_name()  # shown with its first task, because many plays have no hosts

    @_unless_verbose
    def v2_playbook_on_task_start(self, task: Any, is_conditional: bool) -> None:
        if self._play_name != self._shown_play_name:
            self._shown_play_name = self._play_name
            self._display.display(self._play_name)

    @_unless_verbose
    def v2_runner_on_ok(self, result: Any) -> None:
        self._handle_warnings(result.result)
        if result.task.action.endswith("debug"):
            text = _text_of(result.result)
            self._forget_errors_in(text)
            if result.task.name == SUMMARY_TASK:
                self._summary = text
            else:
                self._display.display(f"  {result.host.name}: {text}")
        elif result.is_changed():
            self._display.display(f"  {result.host.name}: changed: {result.task.name}", color=constants.COLOR_CHANGED)

    @_unless_verbose
    def v2_runner_on_failed(self, result: Any, ignore_errors: bool = False) -> None:
        if not ignore_errors:
            self._remember_error(result, "failed")

    @_unless_verbose
    def v2_runner_on_unreachable(self, result: Any) -> None:
        if not result.task.ignore_unreachable:
            self._remember_error(result, "unreachable")

    def _remember_error(self, result: Any, outcome: str) -> None:
        """Hold an error back, because a rescue section often repeats it with an explanation."""
        host = "the cluster" if result.task.run_once else result.host.name  # any host could have run such a task
        self._display.display(f"  {host}: {outcome}: {result.task.name}", color=constants.COLOR_ERROR)
        text = _text_of(result.result)
        self._forget_errors_in(text, unless_equal=True)
        self._errors.append(_Error(host, result.task.name, text))

    def _forget_errors_in(self, text: str, *, unless_equal: bool = False) -> None:
        def is_repeated(error: _Error) -> bool:
            return " ".join(error.text.split()) in " ".join(text.split()) and not (unless_equal and error.text == text)

        self._errors = [error for error in self._errors if not is_repeated(error)]

    @_unless_verbose
    def v2_playbook_on_stats(self, stats: Any) -> None:
        super().v2_playbook_on_stats(stats)
        verb = "Would change" if self._play.check_mode else "Changed"
        self._display.display(f"{verb}: {', '.join(sorted(stats.changed)) or 'nothing'}")
        if self._summary:
            self._display.display(self._summary)
        # The same error on several hosts is printed once, and last, where the user looks first.
        for text in dict.fromkeys(error.text for error in self._errors):
            errors = [error for error in self._errors if error.text == text]
            hosts = ", ".join(dict.fromkeys(error.host for error in errors))
            self._display.display(f"\nERROR on {hosts} ({errors[0].task}):\n{text}", color=constants.COLOR_ERROR)

    @_unless_verbose
    def v2_playbook_on_no_hosts_matched(self) -> None:
        pass

    @_unless_verbose
    def v2_playbook_on_no_hosts_remaining(self) -> None:
        pass

    @_unless_verbose
    def v2_playbook_on_handler_task_start(self, task: Any) -> None:
        pass

    @_unless_verbose
    def v2_playbook_on_include(self, included_file: Any) -> None:
        pass

    @_unless_verbose
    def v2_runner_on_skipped(self, result: Any) -> None:
        pass

    @_unless_verbose
    def v2_runner_item_on_ok(self, result: Any) -> None:
        pass

    @_unless_verbose
    def v2_runner_item_on_failed(self, result: Any) -> None:
        pass

    @_unless_verbose
    def v2_runner_item_on_skipped(self, result: Any) -> None:
        pass


def _text_of(result: Any) -> str:
    """Return the message of a task's result, or those of its loop items."""
    if items := result.get("results"):
        shown = [item for item in items if isinstance(item, dict) and item.get("failed") == result.get("failed")]
        if texts := [_text_of(item) for item in shown if not item.get("skipped")]:
            return "\n".join(texts)
    message = result.get("msg", result.get("censored", ""))
    lines = message if isinstance(message, list) else [message]
    details = [result.get(key) for key in ("stderr", "module_stderr")]
    values = {key: value for key, value in result.items() if key not in ("changed", "failed") and key[0] != "_"}
    return "\n".join(str(line).strip() for line in [*lines, *details] if line) or str(values)
