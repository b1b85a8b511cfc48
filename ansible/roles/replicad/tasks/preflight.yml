---
# See plugins/plugin_utils/preflight.py. Sets replicad_host, replicad_preflight and the replicad_reachable group.
- name: Check the inventory
  ansible.builtin.assert:
    that: _replicad_inventory_problems == []
    quiet: true
    fail_msg: "Nothing was changed. {{ _replicad_inventory_problems | join('\n') }}"

- name: Inspect the host
  replicad.cluster.survey:
    data_dir: "{{ replicad_data_dir }}"
    archive_dir: "{{ replicad_archive_target if replicad_archive_target | default('') is match('/') else '' }}"
  register: replicad_host

- name: Check that the packages can be installed
  ansible.builtin.import_tasks: check_packages.yml
  when:
    - replicad_playbook | default('deploy') in ['deploy', 'upgrade', 'recover', 'restore']
    - "'error' not in replicad_host"

# Excluded nodes may hold the only copy of the log, or the only evidence of a revocation.
- name: Inspect the nodes outside this run
  replicad.cluster.survey:
    data_dir: "{{ hostvars[replicad_other].replicad_data_dir | default(replicad_data_dir) }}"
  delegate_to: "{{ replicad_other }}"
  loop: "{{ _replicad_other_hosts }}"
  loop_control:
    loop_var: replicad_other
  run_once: true
  register: replicad_other_surveys

- name: Compare the inventory and the fleet directory with the hosts
  replicad.cluster.preflight:
    playbook: "{{ replicad_playbook | default('role') }}"
    hosts: >-
      {{ dict((ansible_play_batch + _replicad_other_hosts)
              | zip(ansible_play_batch | map('extract', hostvars, 'replicad_host') + replicad_other_surveys.results)) }}
    lost: "{{ lost | default([]) | replicad.cluster.host_list if replicad_playbook | default('') == 'recover' else [] }}"
    checks_only: "{{ _replicad_checks_only | default(false) }}"
  run_once: true
  register: replicad_preflight

# Unlike set_fact, this also reaches the hosts that --limit excludes.
- name: Keep new nodes out of the configurations until it is their turn
  ansible.builtin.add_host:
    name: "{{ _replicad_new_host }}"
    _replicad_stage: "{{ replicad_preflight.stages[_replicad_new_host] }}"
  loop: "{{ replicad_preflight.stages | list }}"
  loop_control:
    loop_var: _replicad_new_host
  changed_when: false

- name: Group the reachable nodes
  ansible.builtin.group_by:
    key: replicad_reachable
  changed_when: false
  when: "'replicad' in group_names and 'error' not in replicad_host"

- name: Group the hosts that have or need imports
  ansible.builtin.group_by:
    key: _replicad_importers
  changed_when: false
  when: inventory_hostname in replicad_preflight.imports
