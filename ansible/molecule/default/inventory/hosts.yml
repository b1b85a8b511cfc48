---
all:
  vars:
    lab_number: 20
  children:
    replicad:
      children:
        master:
          hosts:
            log-1: {ansible_host: 198.18.20.11, lab_release: bookworm}
        workers:
          hosts:
            log-2: {ansible_host: 198.18.20.12, lab_release: trixie}
            log-3: {ansible_host: 198.18.20.13, lab_release: bookworm, replicad_priority: 0}
    gateways:
      hosts:
        log-2:
