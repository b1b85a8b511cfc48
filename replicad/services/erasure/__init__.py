"""Erase the content of records on every node, once all nodes have been given the same order."""
