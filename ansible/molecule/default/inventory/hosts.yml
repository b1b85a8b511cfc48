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
            log-2:
              ansible_host: 198.18.20.12
              # The newest release in make's RELEASES: CI builds only the image of Debian 12.
              lab_release: "{{ lookup('ansible.builtin.env', 'RELEASES') | default('trixie', true) | split | last }}"
            log-3: {ansible_host: 198.18.20.13, lab_release: bookworm, replicad_priority: 0}
    gateways:
      hosts:
        log-2:
