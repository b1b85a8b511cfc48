---
# Apply the current configuration to one node of a running cluster. Use with `serial: 1`.
- name: Write the configuration
  ansible.builtin.import_tasks: configure.yml

- name: Apply the configuration
  ansible.builtin.import_tasks: start.yml
  vars:
    replicad_is_rolling: true
