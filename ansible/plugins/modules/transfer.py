#!/usr/bin/python
"""Documentation stub. The module is implemented in plugins/action/transfer.py."""

DOCUMENTATION = r"""
module: transfer
short_description: Copy a large file between the controller and a host
description: Copies the file in verified pieces and shows the progress. A new file has mode 0600.
options:
  direction: {description: As seen from the controller., type: str, choices: [download, upload], required: true}
  local: {description: The file on the controller., type: path, required: true}
  remote:
    description: The file on the host. Use a temporary directory, because the login user becomes the directory's owner.
    type: str
    required: true
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Fetch a backup
  replicad.cluster.transfer:
    direction: download
    remote: /var/tmp/replicad-backup-1/log.backup
    local: /srv/backups/log.backup
"""
