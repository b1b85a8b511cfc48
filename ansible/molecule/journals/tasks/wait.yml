---
# Wait until the log contains the host's 300 entries with the message `words`. Registers its records as `listed`.
- name: Wait for the entries {{ words }}
  replicad.cluster.cli:
    arguments: [list, --author, "journal-{{ inventory_hostname }}"]
    addresses: [localhost:50052]
    ca: /etc/replicad/ca.crt
    token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
    read_only: true
  delegate_to: log-1
  register: listed
  until: listed.objects | default([]) | selectattr('text', 'search', '"MESSAGE":"' ~ words ~ '"') | length >= 300
  retries: 60
  delay: 2
  no_log: true # thousands of records
