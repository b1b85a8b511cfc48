---
# Requires inspect.yml.
- name: Check that the id key stays the same
  ansible.builtin.assert:
    that: replicad_id_key_problems == []
    quiet: true
    fail_msg: "{{ replicad_id_key_problems | join('\n') }}"
