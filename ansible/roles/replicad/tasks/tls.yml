---
- name: Report the certificate in check mode
  ansible.builtin.include_tasks: check_mode_new_host.yml
  vars:
    replicad_check_mode_message: >-
      would install {{ replicad_tls_key_file }}, {{ replicad_tls_certificate_file }} for
      {{ replicad_tls_hosts | join(', ') }}, and {{ replicad_ca_file }}
  when: replicad_lacks_packages

- name: Install a certificate
  when: not replicad_lacks_packages
  block:
    - name: Install your own certificate
      ansible.builtin.include_tasks: tls_provided.yml
      when: replicad_tls_certificate | length > 0

    - name: Issue a certificate with the cluster's CA
      ansible.builtin.include_tasks: tls_issue.yml
      when: replicad_tls_certificate | length == 0

    - name: Install the CA's certificate
      ansible.builtin.copy:
        src: "{{ replicad_fleet_dir }}/ca.crt"
        dest: "{{ replicad_ca_file }}"
        owner: root
        group: root
        mode: "0644"
