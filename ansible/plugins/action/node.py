"""Action plugin for the node module."""

from ..plugin_utils.resuming import ResumingAction


class ActionModule(ResumingAction):
    """Shows progress while the module waits."""
