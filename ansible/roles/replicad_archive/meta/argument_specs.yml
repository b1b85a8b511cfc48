---
argument_specs:
  main:
    short_description: Archive the log as Parquet files with replicad-archive
    description: Installs the replicad-archive package from the same source as the nodes.
    options:
      replicad_archive_target:
        description: Where to store the archive, either an absolute directory path or s3://BUCKET/PREFIX.
        type: str
        default: /var/lib/replicad-archive
      replicad_archive_consumer:
        description: Consumer name. Hosts that share a consumer must use the same bucket or shared directory.
        type: str
        default: archive
      replicad_archive_every:
        description: How long a record can wait before the archiver writes a file.
        type: str
        default: 1h
      replicad_archive_lock:
        description: How long S3 Object Lock protects each file, for example 7y. A lock cannot be undone. Empty disables locking.
        type: str
        default: ""
      replicad_archive_verify_on:
        description: Schedule on which replicad-archive-verify.timer verifies the whole archive, in systemd.time(7) format.
        type: str
        default: weekly
      replicad_archive_verify_from:
        description: Offset at which scheduled verification starts. Earlier records may be deleted or moved to cold storage.
        type: int
        default: 0
      replicad_archive_verify_keep:
        description: Age, such as 7y, after which scheduled verification allows files to be missing. Use less than the bucket's expiry.
        type: str
        default: ""
      replicad_archive_environment:
        description: Environment variables for S3, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.
        type: dict
        default: {}
      replicad_archive_heartbeat_url:
        description: Secret URL to request after each successful scheduled verification. Use a separate one for each archive.
        type: str
        default: ""
      replicad_archive_exporter:
        description: >-
          Whether to install prometheus-node-exporter, which reports the verification's result on port 9100. Defaults to
          true if the replicad_scrapers group has a host.
        type: bool
