---
# Requires preflight.yml.
- name: Read the restore marker from an earlier run
  ansible.builtin.slurp:
    src: "{{ replicad_restore_marker }}"
  register: replicad_restore_marked
  failed_when: false

- name: Compute the checksum of the backup
  ansible.builtin.stat:
    path: "{{ replicad_restore_path }}"
    checksum_algorithm: sha256
  register: replicad_restore_file
  delegate_to: localhost
  become: false
  run_once: true
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword

- name: Store the checksum and log ID from an earlier restore
  ansible.builtin.set_fact:
    replicad_restored: "{{ replicad_restore_marked.content | default('') | b64decode | split if replicad_host.has_log else [] }}"

- name: Check that no existing log would be overwritten
  ansible.builtin.assert:
    that: not replicad_host.has_log or replicad_restored[:-1] == [replicad_restore_checksum]
    quiet: true
    fail_msg: >-
      Nothing was changed: {{ inventory_hostname }} already has a log in {{ replicad_data_dir }}. If only one node lost
      its log, run replicad.cluster.deploy so that it copies the log from the others. To abandon this log, stop
      replicad.service on the host and move the directory away

# Nodes with different log IDs never replicate from each other.
- name: Choose one log ID for all nodes
  ansible.builtin.set_fact:
    replicad_restore_log_id: >-
      {{ ansible_play_hosts | map('extract', hostvars, 'replicad_restored') | select | map('last') | first
         | default('%016x' | format((2 ** 63) | random(start=1))) }}
  run_once: true

- name: Check that earlier runs used this log ID
  ansible.builtin.assert:
    that: replicad_restored[1:] in [[], [replicad_restore_log_id]]
    quiet: true
    fail_msg: >-
      Nothing was changed: separate --limit runs left {{ inventory_hostname }} with a different log ID from other hosts. Stop
      replicad.service on all hosts, move {{ replicad_data_dir }} away, and restore all hosts in one run
