---
all:
  vars:
    lab_number: 32
    replicad_archive_every: 1s
    replicad_backup_dir: "{{ lab_dir }}/backups"
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.32.11, lab_release: bookworm}
        replicad_workers:
          hosts:
            log-2: {ansible_host: 198.18.32.13, lab_release: bookworm}
            log-3: {ansible_host: 198.18.32.14, lab_release: bookworm}
