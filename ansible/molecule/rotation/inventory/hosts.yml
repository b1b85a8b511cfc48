---
all:
  vars:
    lab_number: 60
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.60.11, lab_release: bookworm}
        replicad_workers:
          hosts:
            log-2: {ansible_host: 198.18.60.12, lab_release: trixie}
            log-3: {ansible_host: 198.18.60.13, lab_release: bullseye}
