"""The archive: a queryable, verifiable and restorable copy of the log in Parquet files (docs/use/archive.md).

The commands are in :mod:`replicad.cli.archive`. As there, TARGET refers to the directory or bucket that holds the
archive.

- Storage: layout.py (paths and footers); parquet.py, structure.py and thrift.py (file format); manifest.py (manifest
  entries); keys.py (public keys); target.py and s3.py (storage backends).
- Archiving: inventory.py locates the file for an offset, writing.py creates a file, and position.py records it in the
  log. archiver.py coordinates them in rounds, which service.py schedules. erasing.py applies erasure orders.
- Offline tools: reading.py runs a task for each file (tasks.py), in local processes or with spark.py. model.py links
  the files into histories, verify.py checks the histories, and report.py formats the result. model.py and verify.py
  perform no I/O. restore.py, receipt.py and search.py use the same model.

Only parquet.py imports pyarrow, and only s3.py imports boto3. The ``archive`` extra installs both.
"""
