---
- name: Start with only a CA
  hosts: replicad_scrapers
  gather_facts: false
  tasks:
    - name: Remove the files of an earlier run
      ansible.builtin.file:
        path: "{{ lab_dir }}"
        state: absent

    - name: Create the CA
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki
