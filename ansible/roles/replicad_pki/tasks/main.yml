---
- name: Create or install the CA on the controller
  delegate_to: localhost
  become: false
  run_once: true
  when: >-
    replicad_pki_ca_certificate | length > 0
    or (replicad_pki_dir ~ '/ca.key') is not exists or (replicad_pki_dir ~ '/ca.crt') is not exists
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
  block:
    - name: Create the directory for the CA
      ansible.builtin.file:
        path: "{{ replicad_pki_dir }}"
        state: directory
        mode: "0700"

    - name: Install your own CA
      ansible.builtin.copy:
        src: "{{ replicad_pki_ca_certificate }}"
        dest: "{{ replicad_pki_dir }}/ca.crt"
        mode: "0644"
      when: replicad_pki_ca_certificate | length > 0

    - name: Check that the CA's key exists
      ansible.builtin.assert:
        that: (replicad_pki_dir ~ '/ca.crt') is not exists
        quiet: true
        fail_msg: >-
          {{ replicad_pki_dir }}/ca.crt exists but ca.key is missing. Restore ca.key from a backup. If your own PKI
          issues the certificates, set replicad_pki_ca_certificate
      when: replicad_pki_ca_certificate | length == 0

    - name: Create the CA
      ansible.builtin.include_tasks: ca.yml
      vars:
        replicad_pki_ca_path: "{{ replicad_pki_dir }}/ca"
      when: replicad_pki_ca_certificate | length == 0

    - name: Record the CA bundle
      replicad.cluster.fleet_cluster:
        directory: "{{ replicad_pki_dir }}"
