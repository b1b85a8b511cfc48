---
all:
  vars:
    replicad_erasure: true
replicad_archivers:
  hosts:
    log-1:
    vault-1:
      ansible_host: 198.18.32.12
      lab_release: "{{ lookup('ansible.builtin.env', 'RELEASES') | default('trixie', true) | split | last }}"
      replicad_archive_consumer: vault
      replicad_archive_target: /srv/archive
