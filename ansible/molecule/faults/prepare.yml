---
- name: Run check mode on hosts without packages
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Deploy in check mode
      ansible.builtin.include_tasks: ../shared/tasks/deploy_in_check_mode.yml

    - name: Check that changes are reported
      ansible.builtin.assert:
        that: deploy_check.stdout is search('changed=[1-9]')
        quiet: true

    - name: Look for the fleet directory
      ansible.builtin.stat:
        path: "{{ replicad_fleet_dir }}"
      register: prepare_fleet_dir

    - name: Check that nothing was created on the controller
      ansible.builtin.assert:
        that: not prepare_fleet_dir.stat.exists
        quiet: true

- name: Check that the hosts are unchanged
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Check that there is no package, configuration or user
      ansible.builtin.command: "{{ item }}"
      loop: [dpkg-query --show replicad, stat /etc/replicad.yaml, stat /etc/replicad, id replicad]
      changed_when: false
      register: prepare_left
      failed_when: prepare_left.rc == 0
