#!/usr/bin/python3
"""Documentation stub. The module is implemented in plugins/action/sign_orders.py."""

DOCUMENTATION = r"""
module: sign_orders
short_description: Sign the erasure orders of release 0.6
description:
  - Runs on the controller. Signs the orders in the fleet directory's erasures.jsonl with its erasure.key, and appends
    them to its erasure.orders. The key is not needed for orders that are already there.
options:
  directory: {description: The fleet directory., type: str, required: true}
  cluster: {description: The cluster name., type: str, required: true}
  public_keys: {description: The erasure keys that the cluster trusts., type: list, elements: str, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Sign the orders
  replicad.cluster.sign_orders:
    directory: "{{ replicad_fleet_dir }}"
    cluster: "{{ replicad_cluster }}"
    public_keys: "{{ replicad_preflight.erasure_keys }}"
"""
RETURN = r"""
orders: {description: "The signed orders, for `replicad-cli erase --orders`.", type: str}
remedy: {description: What the operator must do; returned instead of RV(orders) if there is no usable key., type: str}
"""
