"""Action plugin that implements the sign_orders module on the controller."""

from __future__ import annotations

from pathlib import Path

from ansible.errors import AnsibleError

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables
from ..plugin_utils.erasure_key import KEY_FILE, sign_old_orders

OPTIONS = {
    "directory": {"type": "str", "required": True},
    "cluster": {"type": "str", "required": True},
    "public_keys": {"type": "list", "elements": "str", "required": True},
}


class ActionModule(ActionBase):
    """Signs in this process, so that a key that is encrypted with Vault is never written in plain text."""

    _requires_connection = False
    _supports_check_mode = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        result = super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        directory = Path(options["directory"])
        try:
            key_text = self._loader.get_text_file_contents(str(directory / KEY_FILE))
        except AnsibleError:  # it is kept elsewhere, or this run lacks its vault password
            key_text = ""
        signed = sign_old_orders(
            directory, cluster=options["cluster"], public_keys=options["public_keys"], key_text=key_text
        )
        return {**result, **signed}
