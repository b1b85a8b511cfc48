"""Action plugin that implements the preflight module on the controller."""

from __future__ import annotations

import json
from dataclasses import fields
from pathlib import Path

from ansible.errors import AnsibleError
from ansible.module_utils.common.validation import check_type_bool, check_type_list

from ansible.plugins.action import ActionBase

from ..module_utils.shapes import Json, Variables
from ..plugin_utils.preflight import POLICIES, preflight
from ..plugin_utils.site import Settings, Site

OPTIONS = {
    "playbook": {"type": "str", "required": True},
    "hosts": {"type": "dict", "required": True},
    "lost": {"type": "list", "elements": "str", "default": []},
    "checks_only": {"type": "bool", "default": False},
}
CONVERTERS = {"bool": check_type_bool, "list": check_type_list, "str": str}  # --extra-vars passes strings


class ActionModule(ActionBase):
    """Runs the preflight check and displays its warnings."""

    _requires_connection = False

    def run(self, tmp: None = None, *, task_vars: Variables) -> Json:
        result = super().run(tmp, task_vars)
        _, options = self.validate_argument_spec(OPTIONS)
        try:
            site = Site(
                self._settings(task_vars),
                groups=task_vars["groups"],
                hostvars=task_vars["hostvars"],
                surveys=json.loads(json.dumps(options["hosts"])),  # PyYAML cannot parse Ansible's string types
                in_run=task_vars["ansible_play_batch"],
                worker=task_vars.get("worker", "") if options["playbook"] == "remove_worker" else "",
                lost=options["lost"],
                read=self._read,
                variables={host: task_vars["hostvars"].raw_get(host) for host in options["hosts"]},
            )
            outcome = preflight(site, options["playbook"], check_mode=self._task.check_mode or options["checks_only"])
        except (OSError, ValueError) as error:
            return {**result, "failed": True, "msg": f"Nothing was changed. {error}"}
        if not options["checks_only"]:
            for warning in outcome.warnings:
                self._display.warning(warning)
        return {
            **result,
            "changed": outcome.changed and not options["checks_only"],
            "new_log": outcome.new_log,
            "revoked": outcome.revoked,
            "erasure_keys": list(outcome.erasure_keys),
            "revoked_tls_keys": list(outcome.revoked_tls_keys),
            "unused_tls_keys": list(outcome.unused_tls_keys),
            "installs_tokens": bool(POLICIES[options["playbook"]].generates),
            "lost_hosts": list(outcome.lost_hosts),
            "recovery": outcome.recovery,
            "additions": list(outcome.additions),
            "stages": outcome.stages,
            "imports": outcome.imports,
            "reminders": list(outcome.reminders),
            "unlisted_nodes": site.unlisted_nodes,
        }

    def _settings(self, task_vars: Variables) -> Settings:
        """Return the variables as a node sees them, even if --limit selects only hosts outside the replicad group."""
        variables = dict(task_vars)
        names = {f"replicad_{field.name}": field for field in fields(Settings)}
        if "replicad" not in task_vars["group_names"]:
            node = task_vars["hostvars"][task_vars["groups"]["replicad"][0]]
            variables |= {name: node[name] for name in (*names, "inventory_dir") if name in node}
        templar = self._templar.copy_with_new_env(available_variables=variables)
        values = {}
        for name, field in names.items():
            if name in variables:
                values[field.name] = CONVERTERS[str(field.type).partition("[")[0]](templar.template(variables[name]))
        return Settings(**values)

    def _read(self, path: str | Path) -> str:
        try:
            text: str = self._loader.get_text_file_contents(str(Path(path).expanduser()))
        except AnsibleError as error:
            raise ValueError(f"Cannot read {path}: {error} If it is encrypted, pass --ask-vault-pass") from error
        return text
