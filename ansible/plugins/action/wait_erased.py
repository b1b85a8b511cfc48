"""Action plugin for the wait_erased module."""

from ..plugin_utils.resuming import ResumingAction


class ActionModule(ResumingAction):
    """Shows progress while the module waits."""
