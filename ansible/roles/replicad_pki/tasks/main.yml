---
- name: Create or install the CA on the controller
  delegate_to: localhost
  become: false
  run_once: true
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

    - name: Look for an existing CA
      ansible.builtin.stat:
        path: "{{ replicad_pki_dir }}/{{ replicad_pki_file }}"
        get_checksum: false
      loop: [ca.key, ca.crt]
      loop_control:
        loop_var: replicad_pki_file
      register: replicad_pki_existing

    - name: Check that the CA's key exists
      ansible.builtin.assert:
        that: replicad_pki_existing.results[0].stat.exists or not replicad_pki_existing.results[1].stat.exists
        quiet: true
        fail_msg: >-
          {{ replicad_pki_dir }}/ca.crt exists but ca.key is missing. Restore ca.key from a backup. If your own PKI
          issues the certificates, set replicad_pki_ca_certificate
      when: replicad_pki_ca_certificate | length == 0

    - name: Create the CA
      ansible.builtin.include_tasks: ca.yml
      vars:
        replicad_pki_ca_path: "{{ replicad_pki_dir }}/ca"
      when:
        - replicad_pki_ca_certificate | length == 0
        - not replicad_pki_existing.results[1].stat.exists
