---
all:
  vars:
    lab_number: 33
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.33.11, lab_release: bookworm}
        replicad_workers:
          hosts:
            log-2: {ansible_host: 198.18.33.12, lab_release: bookworm}
            log-3: {ansible_host: 198.18.33.13, lab_release: bookworm}
