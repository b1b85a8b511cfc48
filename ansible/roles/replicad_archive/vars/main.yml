---
# Internal variables. Do not set them.
replicad_archive_dir: /etc/replicad-archive
replicad_archive_venv: /opt/replicad-archive
replicad_archive_is_node: "{{ 'replicad' in group_names }}"
replicad_archive_is_bucket: "{{ replicad_archive_target is match('s3://') }}"
replicad_archive_run_arguments: >-
  --consumer {{ replicad_archive_consumer }}{{ ' --lock ' ~ replicad_archive_lock if replicad_archive_lock else '' }}
  {{ replicad_archive_target | quote }}
