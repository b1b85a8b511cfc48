---
all:
  vars:
    lab_number: 80
    replicad_cluster: prod
    replicad_failover: manual
    replicad_backup_dir: "{{ lab_dir }}/backups"
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.80.11, lab_release: trixie}
        replicad_workers:
          hosts:
            log-2: {ansible_host: 198.18.80.12, lab_release: bullseye}
            log-3: {ansible_host: 198.18.80.13, lab_release: trixie}
