---
- name: Deploy two clusters with the previous release
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Mount the data disks
      ansible.builtin.shell: |
        set -e
        mkdir -p /srv/disk /srv/log
        mount --bind /srv/disk /srv/log
      delegate_to: "{{ item }}"
      loop: "{{ groups['production'] }}"
      changed_when: true

    - name: Deploy staging
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: staging
        playbook_collections: "{{ lab_previous }}/.config"
        extra_vars:
          replicad_fleet_dir: "{{ lab_dir }}/staging"
          replicad_deb_dir: "{{ lab_project }}/build/deb-previous"

    - name: Deploy production
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        playbook_collections: "{{ lab_previous }}/.config"
        extra_vars:
          replicad_deb_dir: "{{ lab_project }}/build/deb-previous"

    - name: Post a record
      replicad.cluster.cli:
        arguments: [post, --write-concern, all, evidence]
        addresses: ["198.18.34.11:50052"]
        token: "{{ operator_token }}"

    - name: Replace the key that signed it
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: rotate_keys
        playbook_collections: "{{ lab_previous }}/.config"
        extra_vars: {node: log-1}
