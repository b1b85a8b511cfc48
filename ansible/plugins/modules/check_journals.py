#!/usr/bin/python
"""Wait until a line from each journal host is in the log."""

from __future__ import annotations

import math

from ..module_utils.cluster import ACCESS, Cluster
from ..module_utils.host import Host, run_module
from ..module_utils.shapes import Json
from ..module_utils.waiting import Pending, Waiter

DOCUMENTATION = r"""
module: check_journals
short_description: Check that the hosts' journals arrive
description: Looks for a word that each host has just written to its journal.
options:
  addresses: {description: The HOST:PORT of all nodes., type: list, elements: str, required: true}
  token: {description: A token with the reader role., type: str, required: true}
  authors: {description: "Each host's principal, keyed by host.", type: dict, required: true}
  word: {description: The word., type: str, required: true}
  offset: {description: The size of the log before the word was written., type: int, required: true}
  timeout: {description: Seconds to wait., type: int, default: 60}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Wait for the test line
  replicad.cluster.check_journals:
    addresses: ["node-1:50052"]
    token: "{{ replicad_operator_token }}"
    authors: {web-1: journal-web-1}
    word: probe1234
    offset: 5000
"""
RETURN = r"""
behind: {description: The hosts that are still uploading older lines., type: list}
silent: {description: The hosts from which nothing has arrived., type: list}
"""
OPTIONS = {
    **ACCESS,
    "authors": {"type": "dict", "required": True},
    "word": {"type": "str", "required": True},
    "offset": {"type": "int", "required": True},
    "timeout": {"type": "int", "default": 60},
}


def check_journals(
    host: Host, *, addresses: list[str], token: str, authors: dict[str, str], word: str, offset: int, timeout: int
) -> Json:
    cluster = Cluster(host, addresses, token)

    def hosts_without(*query: str) -> list[str]:
        [counts] = cluster.call("count", "--from", str(offset), "--by", "@author", *query)["objects"]
        seen = {row["values"][0] for row in counts["rows"]}
        return sorted(name for name, author in authors.items() if author not in seen)

    def poll() -> Pending | None:
        return Pending("waiting for the journals", {}) if hosts_without(word) else None

    if not Waiter(slice_s=math.inf).wait("the journals", poll, timeout):
        return {"behind": [], "silent": []}
    silent = hosts_without()
    return {"behind": [name for name in hosts_without(word) if name not in silent], "silent": silent}


if __name__ == "__main__":
    run_module(OPTIONS, check_journals)
