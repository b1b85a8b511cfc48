---
# The example inventory has the groups and the other variables.
all:
  vars:
    lab_number: 20
  children:
    replicad:
      vars:
        replicad_deb_dir: ""
        replicad_apt_uri: "{{ lab_repository_uri }}"
        replicad_apt_key: "{{ lab_repository_dir }}/replicad.asc"
      hosts:
        log-1: {ansible_host: 198.18.20.11, lab_release: bookworm}
        log-2: {ansible_host: 198.18.20.12, lab_release: trixie}
        log-3: {ansible_host: 198.18.20.13, lab_release: bookworm, replicad_priority: 0}
