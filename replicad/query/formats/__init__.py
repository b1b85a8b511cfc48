"""Extract fields and timestamps from payloads in common log formats (docs/reference/log-formats.md).

Each module parses one family of formats, and ``layers`` applies them from the outermost envelope inward.

Attackers write parts of every log line, such as user names and command arguments. A parser must therefore run in linear
time, anchor its patterns in text that the logging program controls, and report a line as incomplete rather than choose
between two interpretations.

Scans assume that a field's value is copied from the payload, apart from escapes. A parser must list any other field in
its COMPUTED_FIELDS, which ``layers`` collects.

The search index stores the results, so increment FORMAT in search/index/splits.py if you change them.
"""
