---
# Run the collection's `playbook` in a separate process, so that failures can be checked. The result is stored in
# `played`, and `played.changes` lists the number of changes on each host. Optional variables:
#
#   playbook_arguments     extra command-line arguments
#   playbook_directory     the working directory
#   playbook_inventories   inventory sources (default: the scenario's)
#   playbook_collections   the path to another release of the collection
#   playbook_fails         whether the run is expected to fail
#   playbook_killed_at     the name of the task at which to kill the run
#   playbook_killed_time   which occurrence of that task triggers the kill (default: 1)
#   expected_texts         strings that the output must contain
#   unchanged              whether the run must leave the hosts unchanged
- name: Run {{ playbook }}
  ansible.builtin.command:
    argv: >-
      {{ ([ansible_playbook_python, lab_project ~ '/tests/packaging/killed_at.py', playbook_killed_at,
           playbook_killed_time | default(1) | string] if playbook_killed_at is defined else [])
         + [ansible_playbook_python | dirname ~ '/ansible-playbook']
         + (playbook_inventories | default(ansible_inventory_sources) | map('regex_replace', '^', '--inventory='))
         + playbook_arguments | default([]) + [playbook if playbook is abs else 'replicad.cluster.' ~ playbook] }}
    chdir: "{{ playbook_directory | default(omit) }}"
  environment: # keep color codes out of the checked output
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
