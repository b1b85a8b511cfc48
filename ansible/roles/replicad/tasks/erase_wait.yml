---
- name: Wait until all nodes and archives have finished
  replicad.cluster.cluster_info:
    addresses: "{{ replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
  run_once: true
  register: replicad_status
  until: replicad_status.nodes | default([]) | replicad.cluster.unfinished_erasures(replicad_orders | length) == []
  retries: 200
  delay: 3
  ignore_errors: true # the next task explains the failure

- name: Report the result and the remaining copies
  ansible.builtin.assert:
    that: replicad_unfinished == []
    fail_msg: >-
      The erasure continues in the background, but is not finished on: {{ replicad_unfinished | join(', ') }}.
      Run this playbook again to keep waiting
    success_msg: |
      Erasure orders finished on all nodes and archives: {{ replicad_orders | length }}. Copies may remain in:
      {% for row in replicad_status.nodes if 'erasure_copies' in (row.problems or []) %}
      - {{ row.node }}: {{ row.note }}
      {% endfor %}
      {% for file in query('ansible.builtin.fileglob', replicad_backup_path ~ '/*.backup') | sort %}
      - {{ file }}, if it predates the erasure
      {% endfor %}
      {% if groups['replicad_archivers'] | default([]) %}
      - old versions of archive files, and _damaged/; `replicad-archive verify` lists them
      {% endif %}
      - other backups, snapshots, exports, consumers and senders; see docs/operate/erasure.md
  run_once: true
  vars:
    replicad_unfinished: "{{ replicad_status.nodes | default([]) | replicad.cluster.unfinished_erasures(replicad_orders | length) }}"
