"""Verify a period of the log against its outside timestamps (docs/use/auditor.md).

sources.py reads a cluster or a copy of the log, check.py applies the rules, and report.py presents the result. The
archive has its own source, :mod:`replicad.archive.period`.
"""
