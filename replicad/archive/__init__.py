"""The archive: the log as Parquet files that are a table, evidence and a backup (docs/use/archive.md).

Only parquet.py imports pyarrow, and only s3.py imports boto3. Both are the extra ``archive`` of the wheel.
"""
