---
replicad:
  vars:
    replicad_heartbeat_url: "{{ receiver }}solo"
    replicad_senders_heartbeat_url: "{{ receiver }}senders"
    replicad_timestamp_urls: [http://198.18.45.13]
    replicad_timestamp_ca_file: "{{ lab_dir }}/tsa.pem"
    replicad_data_dir: /srv/disk/replicad
  children:
    replicad_master:
      hosts:
        solo:
replicad_archivers:
  hosts:
    solo:
      replicad_archive_every: 1s
      replicad_archive_heartbeat_url: "{{ receiver }}archive"
      replicad_archive_exporter: true
replicad_gateways:
  hosts:
    solo:
replicad_journals:
  hosts:
    solo:
replicad_auditors:
  hosts:
    log-3:
      replicad_auditor_heartbeat_url: "{{ receiver }}auditor"
