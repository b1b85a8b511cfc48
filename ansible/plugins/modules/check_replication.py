#!/usr/bin/python3
"""Post a message, and list it on each node."""

from __future__ import annotations

import hashlib
from concurrent.futures import ThreadPoolExecutor

from ..module_utils.cluster import ACCESS, Cluster
from ..module_utils.host import ModuleError, run_module

DOCUMENTATION = r"""
module: check_replication
short_description: Check that the cluster replicates
description: The message's id depends only on its text, so a second run adds no record.
options:
  text: {description: The message., type: str, required: true}
  addresses: {description: The HOST:PORT of all nodes., type: list, elements: str, required: true}
  token: {description: A token with the roles reader and writer., type: str, required: true}
  nodes:
    description: The address of each node that must have it, by name. Unless these are all, a majority acknowledges it.
    type: dict
    required: true
  timeout: {description: Seconds to wait for the acknowledgement., type: int, default: 30}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Check that the cluster replicates
  replicad.cluster.check_replication:
    text: hello
    addresses: ["node-1:50052", "node-2:50052"]
    token: "{{ replicad_operator_token }}"
    nodes: {node-1: "node-1:50052", node-2: "node-2:50052"}
"""
RETURN = r"""
summary: {description: The message's offset and the nodes that have it., type: str}
"""
OPTIONS = {
    "text": {"type": "str", "required": True},
    **ACCESS,
    "nodes": {"type": "dict", "required": True},
    "timeout": {"type": "int", "default": 30},
}


def check_replication(host, *, text, addresses, token, nodes, timeout):
    concern = "all" if len(nodes) == len(addresses) else "majority"
    if host.check_mode:
        return {"summary": f"would post a message with w={concern} and list it on each node"}
    cluster = Cluster(host, addresses, token)
    # It sorts before generated ids, which therefore need no duplicate check on disk (replicad/core/recent_ids.py).
    message_id = f"0-deploy-{hashlib.sha256(text.encode()).hexdigest()[:16]}"

    def post(own_id):
        arguments = ("post", "--id", own_id, "--write-concern", concern, "--timeout", f"{timeout}s", text)
        return cluster.call(*arguments)["objects"][0]

    def check_node(name, offset):
        arguments = ("list", "--from", offset, "--min-offset", offset, "--limit", "1")
        if [each.get("text") for each in cluster.call(*arguments, addresses=[nodes[name]])["objects"]] != [text]:
            raise ModuleError(f"{name} has another record at offset {offset}")

    def check(offset):
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda name: check_node(name, str(offset)), nodes))

    try:
        posted = post(message_id)
        try:
            check(posted["offset"])
        except ModuleError:
            if not posted["duplicate"]:
                raise
            # The message is from an earlier run, and retention may just have dropped it on some node.
            posted = post(f"{message_id}-{posted['offset']}")
            check(posted["offset"])
    except ModuleError as error:
        raise ModuleError(
            f"The test message is not on all nodes. {error}. {cluster.status()}", timed_out=True
        ) from error
    summary = f"the message at offset {posted['offset']} is on {', '.join(nodes)}"
    return {"changed": not posted["duplicate"], "summary": summary}


if __name__ == "__main__":
    run_module(OPTIONS, check_replication)
