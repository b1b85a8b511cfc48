#!/usr/bin/python
"""Post a test message and read it back from each node."""

from __future__ import annotations

import hashlib
from concurrent.futures import ThreadPoolExecutor

from ..module_utils.cluster import ACCESS, Cluster
from ..module_utils.host import Host, ModuleError, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: check_replication
short_description: Check replication
description: Posts a test message and reads it back. Its ID is derived from its text, so a rerun does not add a record.
options:
  text: {description: The message., type: str, required: true}
  addresses: {description: The HOST:PORT of all nodes., type: list, elements: str, required: true}
  token: {description: A token with the reader and writer roles., type: str, required: true}
  nodes:
    description: >-
      The addresses of the nodes to check, keyed by name. The write concern is C(all) if every node is listed, and
      C(majority) otherwise.
    type: dict
    required: true
  timeout: {description: Seconds to wait for the acknowledgment., type: int, default: 30}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Check replication
  replicad.cluster.check_replication:
    text: hello
    addresses: ["node-1:50052", "node-2:50052"]
    token: "{{ replicad_operator_token }}"
    nodes: {node-1: "node-1:50052", node-2: "node-2:50052"}
"""
RETURN = r"""
summary: {description: The message's offset and the nodes on which it was found., type: str}
"""
OPTIONS = {
    "text": {"type": "str", "required": True},
    **ACCESS,
    "nodes": {"type": "dict", "required": True},
    "timeout": {"type": "int", "default": 30},
}


def check_replication(
    host: Host, *, text: str, addresses: list[str], token: str, nodes: dict[str, str], timeout: int
) -> Json:
    concern = "all" if len(nodes) == len(addresses) else "majority"
    if host.check_mode:
        return {"summary": f"would post a message with w={concern} and read it back from each node"}
    cluster = Cluster(host, addresses, token)
    # This ID sorts before generated IDs, so they can still skip the on-disk duplicate check
    # (replicad/core/recent_ids.py).
    message_id = f"0-deploy-{hashlib.sha256(text.encode()).hexdigest()[:16]}"

    def post(own_id: str) -> Json:
        arguments = ("post", "--id", own_id, "--write-concern", concern, "--timeout", f"{timeout}s", text)
        posted: Json = cluster.call(*arguments)["objects"][0]
        return posted

    def check_node(name: str, offset: str) -> None:
        arguments = ("list", "--from", offset, "--min-offset", offset, "--limit", "1", "--level", "committed")
        if [each.get("text") for each in cluster.call(*arguments, addresses=[nodes[name]])["objects"]] != [text]:
            raise ModuleError(f"{name} has a different record at offset {offset}")

    def check(offset: int) -> None:
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda name: check_node(name, str(offset)), nodes))

    try:
        posted = post(message_id)
        try:
            check(posted["offset"])
        except ModuleError:
            if not posted["duplicate"]:
                raise
            # The message is from an earlier run, so retention may have just deleted it on some node.
            posted = post(f"{message_id}-{posted['offset']}")
            check(posted["offset"])
    except ModuleError as error:
        raise ModuleError(
            f"The test message was not replicated to all nodes. {error}. {cluster.status()}", timed_out=True
        ) from error
    summary = f"the message at offset {posted['offset']} is on {', '.join(nodes)}"
    return {"changed": not posted["duplicate"], "summary": summary}


if __name__ == "__main__":
    run_module(OPTIONS, check_replication)
