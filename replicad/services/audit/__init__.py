"""Audit events of a node: what to record, and the queue in which they wait for the master."""
