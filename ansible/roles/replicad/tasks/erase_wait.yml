---
- name: Wait until all nodes have finished
  replicad.cluster.wait_erased:
    addresses: "{{ replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    orders: "{{ replicad_orders | length }}"
    timeout: "{{ replicad_sync_timeout }}"
    scope: nodes
  run_once: true

- name: Follow the archivers' progress
  replicad.cluster.wait_erased:
    addresses: "{{ replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    orders: "{{ replicad_orders | length }}"
    timeout: "{{ replicad_sync_timeout }}"
    scope: archiver
  run_once: true
  delegate_to: "{{ replicad_wait_host }}"
  loop: "{{ groups['replicad_archivers'] | default([]) }}"
  loop_control:
    loop_var: replicad_wait_host

- name: Wait until all archives are reported as finished
  replicad.cluster.wait_erased:
    addresses: "{{ replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    orders: "{{ replicad_orders | length }}"
    timeout: "{{ replicad_sync_timeout }}"
    scope: all
  run_once: true

- name: Read the cluster status
  ansible.builtin.import_tasks: status.yml

- name: Report the result and the remaining copies
  ansible.builtin.debug:
    msg: |
      Erasure orders finished on all nodes and archives: {{ replicad_orders | length }}. Copies may remain in:
      {% for row in replicad_status.nodes if 'erasure_copies' in (row.problems or []) %}
      - {{ row.node }}: {{ row.note }}
      {% endfor %}
      {% for file in replicad_backup_files | sort %}
      - {{ file }}, if it predates the erasure
      {% endfor %}
      {% if groups['replicad_archivers'] | default([]) %}
      - old versions of archive files, and _damaged/; `replicad-archive verify` lists them
      {% endif %}
      - other backups, snapshots, exports, consumers and senders; see docs/operate/erasure.md
  vars: # fileglob warns about a missing directory
    replicad_backup_files: >-
      {{ query('ansible.builtin.fileglob', replicad_backup_path ~ '/*.backup') if replicad_backup_path is exists else [] }}
  run_once: true
