---
- name: Install the packages and create the signing key
  ansible.builtin.import_tasks: prepare.yml
  vars:
    replicad_key_event: "{{ 'joining' if _replicad_stage | default('') == 'waiting' else 'key' }}"

- name: Let the configurations list the node as a non-voter
  ansible.builtin.add_host:
    name: "{{ inventory_hostname }}"
    _replicad_stage: ""
  changed_when: false
