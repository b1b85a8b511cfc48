---
# Set replicad_status. Optional: repeat until replicad_status_until is true, for at most replicad_status_timeout seconds.
# With replicad_status_optional, it is no error if no node answers.
- name: Store the deadline
  ansible.builtin.set_fact:
    replicad_status_deadline: "{{ now().timestamp() + replicad_status_timeout | default(0) | int }}" # a call may take seconds

- name: Read the status of the cluster
  replicad.cluster.cli:
    arguments: [status]
    addresses: "{{ replicad_cli_addresses | default(replicad_peers | map(attribute='address')) }}"
    ca: "{{ replicad_ca_file }}"
    token: "{{ replicad_operator_token }}"
    read_only: true
    success_codes: "{{ range(13) | list if replicad_status_optional | default(false) else omit }}"
  register: replicad_status_result
  until: replicad_status_until | default(true) or now().timestamp() > replicad_status_deadline | float
  retries: "{{ replicad_status_timeout | default(0) | int + 1 }}"
  delay: 1

- name: Store the status
  ansible.builtin.set_fact:
    replicad_status: "{{ replicad_nodes }}"
