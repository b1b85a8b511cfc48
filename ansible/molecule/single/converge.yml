---
- name: Deploy a single host
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Save the guide's inventory
      ansible.builtin.copy:
        content: "{{ guide_inventory }}"
        dest: "{{ lab_dir }}/hosts.yml"
        mode: "0600"

    - name: Deploy and post
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          {{ guide['Deploy'] }}
          declare -p REPLICAD_ADDRESS REPLICAD_CA AUTH_TOKEN >>env

    - name: Check that there was no warning
      ansible.builtin.assert:
        that: (ran.stdout ~ ran.stderr) is not search('WARNING|A copy outside|Set replicad_timestamp_urls')
        fail_msg: "{{ ran.stdout ~ ran.stderr }}"
        quiet: true
