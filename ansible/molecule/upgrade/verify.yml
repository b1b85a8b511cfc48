---
- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Check the erasure from the previous release
  ansible.builtin.import_playbook: ../shared/verify_erased.yml

- name: Check that a second deploy changes nothing
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Deploy, which posts a new message
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Deploy again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Check that nothing has changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

- name: Check the upgraded gateway
  hosts: replicad_gateways
  gather_facts: false
  tasks:
    - name: Check the package version
      ansible.builtin.command: dpkg-query --show --showformat=${Version} replicad-gateway
      register: verify_gateway
      changed_when: false
      failed_when: verify_gateway.stdout != versions.new ~ '.1'

    - name: Read the status through the gateway
      ansible.builtin.uri:
        url: https://{{ ansible_host }}:8443/v1/status
        headers:
          Authorization: Bearer {{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}
        ca_path: /etc/replicad-gateway/ca.crt
        use_proxy: false

- name: Check that the archive continues across the upgrade
  ansible.builtin.import_playbook: ../shared/verify_archive.yml

- name: Verify the logs
  hosts: replicad
  gather_facts: false
  serial: 1
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
