---
all:
  vars:
    lab_number: 30
    replicad_firewall: "false" # a string, as from --extra-vars or an INI inventory
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.30.11, lab_release: bookworm}
        replicad_workers:
          hosts:
            log-2: {ansible_host: 198.18.30.12, lab_release: trixie}
            log-3: {ansible_host: 198.18.30.13, lab_release: bullseye, replicad_priority: 2}
