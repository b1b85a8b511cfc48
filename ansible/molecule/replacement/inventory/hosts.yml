---
all:
  vars:
    lab_number: 73
    replicad_firewall: true
  children:
    lab:
      hosts:
        log-1: {ansible_host: 198.18.73.11, lab_release: bookworm}
        log-2: {ansible_host: 198.18.73.12, lab_release: bookworm}
        log-3: {ansible_host: 198.18.73.13, lab_release: bullseye}
    replicad:
      children:
        replicad_master:
          hosts:
            log-1:
        replicad_workers:
          hosts:
            log-2:
            log-3:
