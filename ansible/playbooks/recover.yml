---
# Replace lost hosts: ansible-playbook replicad.cluster.recover -e lost=node-1,node-2
# First enter the addresses of their blank replacements in the inventory. If a run fails, run it again. Check mode
# stops after the checks. See plugins/plugin_utils/recovery.py.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: recover
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]
    _replicad_checks_only: true

- name: Inspect the archives
  hosts: "{{ 'replicad_archivers' if 'replicad_archivers' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Inspect the archive
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: inspect_archive
      when: not replicad_preflight.recovery.has_majority or 'replicad-archive' in replicad_host.versions | default({})

- name: Check the survivors before making changes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check that the named hosts are lost, and what would be lost with them
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: recover_check

- name: Update the fleet directory
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: recover
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]

- name: Replace the lost nodes
  ansible.builtin.import_playbook: parts/replace.yml
  when: not ansible_check_mode
