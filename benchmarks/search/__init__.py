"""Workload W10: search and count realistic events on a single node."""
