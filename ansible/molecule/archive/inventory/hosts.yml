---
all:
  vars:
    lab_number: 32
    replicad_archive_every: 1s
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.32.11, lab_release: bookworm}
        replicad_workers:
