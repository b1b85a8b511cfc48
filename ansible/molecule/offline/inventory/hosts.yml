---
all:
  vars:
    lab_number: 35
    replicad_archive_every: 1s
    replicad_archive_consumer: "archive-{{ inventory_hostname }}"
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.35.11, lab_release: bullseye}
        replicad_workers:
          hosts:
            log-2: {ansible_host: 198.18.35.12, lab_release: bookworm}
            log-3: {ansible_host: 198.18.35.13, lab_release: trixie}
    replicad_gateways:
      hosts:
        log-[1:3]:
    replicad_archivers:
      hosts:
        log-[1:3]:
