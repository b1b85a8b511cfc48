---
- name: Build the packages of the previous release
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Build the packages if they are outdated
      ansible.builtin.command:
        argv: [packaging/build-previous.sh]
        chdir: "{{ lab_project }}"
      changed_when: false

- name: Create
  ansible.builtin.import_playbook: ../shared/create.yml

- name: Extract the collection of the previous release
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Extract the source tree
      ansible.builtin.shell:
        cmd: |
          set -eo pipefail
          mkdir -p {{ lab_previous | quote }}
          git archive "$(packaging/previous-release.sh)" | tar --extract --directory {{ lab_previous | quote }}
        chdir: "{{ lab_project }}"
        executable: /bin/bash
      changed_when: true
