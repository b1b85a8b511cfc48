---
# Run a playbook of the collection, `playbook`, in a process of its own, so that failures can be checked. Optional:
# `playbook_arguments`; `playbook_directory`;
# `playbook_inventories` (default: the scenario's); `playbook_fails`; `playbook_killed_at`, the name
# of a task at which the run is killed, at its `playbook_killed_time`-th occurrence (default: 1). The result is in
# `played`; `played.changes` has the number of changes for each host. The output must contain each of `expected_texts`,
# and with `unchanged`, the run must change nothing. `playbook_collections` selects another release of the collection.
- name: Run {{ playbook }}
  ansible.builtin.command:
    argv: >-
      {{ ([ansible_playbook_python, lab_project ~ '/tests/packaging/killed_at.py', playbook_killed_at,
           playbook_killed_time | default(1) | string] if playbook_killed_at is defined else [])
         + [ansible_playbook_python | dirname ~ '/ansible-playbook']
         + (playbook_inventories | default(ansible_inventory_sources) | map('regex_replace', '^', '--inventory='))
         + playbook_arguments | default([]) + [playbook if playbook is abs else 'replicad.cluster.' ~ playbook] }}
    chdir: "{{ playbook_directory | default(omit) }}"
  environment: # no colour codes in the text that is checked
    ANSIBLE_FORCE_COLOR: "false"
    ANSIBLE_NOCOLOR: "true"
    ANSIBLE_COLLECTIONS_PATH: "{{ playbook_collections | default(lab_project ~ '/.config') }}"
  register: played_raw
  changed_when: true
  failed_when: false
  delegate_to: localhost
  run_once: true

- name: Store the result
  ansible.builtin.set_fact:
    played:
      rc: "{{ played_raw.rc }}"
      text: "{{ played_raw.stdout ~ played_raw.stderr }}"
      words: "{{ (played_raw.stdout ~ played_raw.stderr) | split | join(' ') }}" # without line breaks
      changes: "{{ played_raw.stdout | regex_findall('changed=([0-9]+) ') | map('int') }}"
  run_once: true

- name: Fail with the output if the playbook failed
  ansible.builtin.fail:
    msg: "{{ played.text }}"
  when: played.rc != 0 and not playbook_fails | default(false)
  run_once: true

- name: Check that the playbook failed
  ansible.builtin.assert:
    that: played.rc != 0
    fail_msg: "{{ playbook }} succeeded but should have failed: {{ played.text }}"
    quiet: true
  when: playbook_fails | default(false)
  run_once: true

- name: Check the output
  ansible.builtin.assert:
    that: part in played.words
    fail_msg: "{{ part }} is not in: {{ played.text }}"
    quiet: true
  loop: "{{ expected_texts | default([]) }}"
  loop_control:
    loop_var: part
  run_once: true

- name: Check that nothing was changed
  ansible.builtin.assert:
    that: played.changes | max == 0
    fail_msg: "{{ played.text }}"
    quiet: true
  when: unchanged | default(false)
  run_once: true
