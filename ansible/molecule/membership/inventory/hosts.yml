---
all:
  vars:
    lab_number: 70
    replicad_firewall: true
    replicad_client_networks: [198.18.70.1]
  children:
    lab:
      hosts:
        log-1: {ansible_host: 198.18.70.11, lab_release: bookworm}
        log-2: {ansible_host: 198.18.70.12, lab_release: trixie}
        log-3: {ansible_host: 198.18.70.13, lab_release: bullseye}
        log-4: {ansible_host: 198.18.70.14, lab_release: trixie}
