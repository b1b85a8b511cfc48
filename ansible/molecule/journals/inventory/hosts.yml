---
all:
  vars:
    lab_number: 31
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.31.11, lab_release: bookworm}
        replicad_workers:
    replicad_gateways:
      hosts:
        log-1:
    replicad_journals:
      vars:
        replicad_journal_stream: "journal.{{ inventory_hostname }}"
      hosts:
        log-1:
        web-1: {ansible_host: 198.18.31.12, lab_release: bullseye}
        web-2:
          ansible_host: 198.18.31.13
          lab_release: "{{ lookup('ansible.builtin.env', 'RELEASES') | default('trixie', true) | split | last }}"
