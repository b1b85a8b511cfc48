---
# Keys that release 0.3 ignores are errors in 0.4: the node would not start after the upgrade.
- name: Check the configuration with the installed release
  ansible.builtin.command:
    argv: [replicad, --config, "{{ replicad_config_file }}", --check-config]
  register: replicad_config_check
  changed_when: false
  failed_when: false # a node with other errors may need the upgrade
  check_mode: false

- name: Check that the configuration has no removed key
  ansible.builtin.assert:
    that: replicad_removed_keys == []
    quiet: true
    fail_msg: >-
      Nothing was changed: the configuration of {{ replicad_node }} has keys that the new release refuses. Remove them
      from replicad_limits and replicad_timeouts, and run replicad.cluster.deploy first. {{ replicad_removed_keys | join('. ') }}
  vars:
    replicad_removed_keys: "{{ replicad_config_check.stderr_lines | default([]) | select('search', 'is no longer a config key') }}"
