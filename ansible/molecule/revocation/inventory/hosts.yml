---
all:
  vars:
    lab_number: 86
    replicad_gateway_tls_days: 825
  children:
    lab:
      hosts:
        log-1: {ansible_host: 198.18.86.11, lab_release: bookworm}
        log-2: {ansible_host: 198.18.86.12, lab_release: bookworm}
        log-3: {ansible_host: 198.18.86.13, lab_release: bookworm}
        spare: {ansible_host: 198.18.86.14, lab_release: bookworm}
    replicad:
      children:
        replicad_master:
          hosts:
            log-1:
        replicad_workers:
          hosts:
            log-2:
            log-3:
    replicad_gateways:
      hosts:
        log-3:
    replicad_journals:
      hosts:
        log-2:
    replicad_archivers:
      hosts:
        log-3:
