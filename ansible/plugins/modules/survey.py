#!/usr/bin/python
"""Documentation stub. The module is implemented in plugins/action/survey.py."""

DOCUMENTATION = r"""
module: survey
short_description: Inspect a host that may be down
description: Returns the result of M(replicad.cluster.host_info), or only C(error) if SSH, sudo or the module fails.
options:
  data_dir: {description: The data directory., type: str, required: true}
  archive_dir: {description: The archiver's directory., type: str, default: ""}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Inspect the host
  replicad.cluster.survey:
    data_dir: /var/lib/replicad
"""
