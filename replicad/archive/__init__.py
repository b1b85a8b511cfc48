"""The archive: the log as Parquet files that are a table, evidence and a backup (docs/use/archive.md).

TARGET is the directory or bucket that holds the archive, as the command line calls it.

- What is stored: layout.py (paths and footers), parquet.py, structure.py and thrift.py (a file), notes.py (what the
  log records of each file), keys.py, target.py and s3.py (where).
- Writing: inventory.py finds the file for an offset, writing.py makes one, position.py records it in the log,
  archiver.py decides, and service.py repeats.
- Without a cluster: reading.py reads files, model.py joins them into histories, and verify.py judges those; these two
  do no I/O. report.py words the result. restore.py and receipt.py use the same model.

Only parquet.py imports pyarrow, and only s3.py imports boto3. Both are the extra ``archive`` of the wheel.
"""
