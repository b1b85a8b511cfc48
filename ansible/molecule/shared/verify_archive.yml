---
- name: Check that a new record reaches each archive and can be verified there
  hosts: replicad_archivers
  gather_facts: false
  module_defaults:
    replicad.cluster.cli:
      addresses: [localhost:50052]
      ca: /etc/replicad/ca.crt
      token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
  vars:
    verify_command: >-
      replicad-archive verify {{ replicad_archive_target | default('/var/lib/replicad-archive') }} --policy /root/policy
      --consumer {{ replicad_archive_consumer | default('archive') }} --output json
  tasks:
    - name: Post a message
      replicad.cluster.cli:
        arguments: [post, --timeout, 60s, for the archive]
      delegate_to: log-1
      register: verify_posted

    - name: Get the policy
      replicad.cluster.cli:
        arguments: [policy]
        read_only: true
      delegate_to: log-1
      register: verify_policy

    - name: Save the policy
      ansible.builtin.copy:
        content: "{{ verify_policy.objects[0].policy }}"
        dest: /root/policy
        mode: "0644"

    - name: Wait until archive verification covers the record
      ansible.builtin.command: "{{ verify_command }}"
      register: verify_archive
      until: verify_archive.rc == 0 and (verify_archive.stdout | from_json).proved_size > verify_posted.objects[0].offset
      retries: 45
      delay: 2
      changed_when: false
