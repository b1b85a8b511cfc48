---
argument_specs:
  main:
    short_description: Archive the log as Parquet files with replicad-archive
    description: Installs the replicad-archive package from the same source as the nodes.
    options:
      replicad_archive_target:
        description: An absolute directory, or s3://BUCKET/PREFIX.
        type: str
        default: /var/lib/replicad-archive
      replicad_archive_consumer:
        description: Name of the consumer. Hosts with the same consumer must have the same bucket or shared directory.
        type: str
        default: archive
      replicad_archive_every:
        description: A file is written when a record has waited so long.
        type: str
        default: 1h
      replicad_archive_lock:
        description: How long S3 Object Lock protects each file, such as 7y. Nobody can undo it. Empty for no lock.
        type: str
        default: ""
      replicad_archive_verify_on:
        description: When replicad-archive-verify.timer reads and verifies the whole archive, as in systemd.time(7).
        type: str
        default: weekly
      replicad_archive_verify_from:
        description: For the timer, the records below this offset may be deleted or in cold storage.
        type: int
        default: 0
      replicad_archive_environment:
        description: Variables for S3, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.
        type: dict
        default: {}
