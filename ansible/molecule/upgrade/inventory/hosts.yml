---
all:
  vars:
    lab_number: 40
    replicad_tokens: [{name: anna, roles: [reader], certificate: anna, streams: [billing]}]
    replicad_audit_events: [reads]
    replicad_erasure: true
    replicad_archive_every: 5s
    replicad_imports: [{name: files, from: /srv/logs}]
    versions:
      old: "{{ (lookup('fileglob', lab_project ~ '/build/deb-previous/replicad_*.deb') | basename).split('_')[1] }}"
      new: "{{ (lookup('fileglob', lab_project ~ '/build/deb/replicad_*.deb') | basename).split('_')[1] }}"
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.40.11, lab_release: bookworm}
        replicad_workers:
          hosts:
            log-2:
              ansible_host: 198.18.40.12
              lab_release: "{{ lookup('ansible.builtin.env', 'RELEASES') | default('trixie', true) | split | last }}"
            log-3: {ansible_host: 198.18.40.13, lab_release: bookworm}
    replicad_gateways:
      hosts:
        web-1: {ansible_host: 198.18.40.14, lab_release: bookworm}
    replicad_archivers:
      hosts:
        log-1:
        web-1: {replicad_archive_consumer: vault, replicad_archive_target: /srv/archive}
    replicad_journals:
      hosts:
        web-1:
