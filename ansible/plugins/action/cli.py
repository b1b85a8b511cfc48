"""Action plugin for the cli module."""

from ..plugin_utils.resuming import ResumingAction


class ActionModule(ResumingAction):
    """Shows progress while the module waits."""
