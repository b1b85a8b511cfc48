"""Verify a period of the log against its outside timestamps (docs/use/auditor.md).

reading.py reads all records from a source (sources.py, or :mod:`replicad.archive.period`), and has worker
processes summarize them (summary.py). check.py applies the rules for timestamps, erasures.py those for erasure orders,
and matching.py those for an export's completeness. result.py holds the outcome, and report.py presents it.
"""
