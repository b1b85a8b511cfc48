---
# Renew one node's key and certificate, or only its CA bundle. The node reloads them without a restart.
- name: Create a new key and certificate
  ansible.builtin.include_tasks: tls_renew.yml
  when: replicad_pki_ca_stage | default('issue') == 'issue'

- name: Install the CA's certificate
  ansible.builtin.copy:
    src: "{{ replicad_fleet_dir }}/ca.crt"
    dest: "{{ replicad_ca_file }}"
    owner: root
    group: root
    mode: "0644"

- name: Reload the certificates
  ansible.builtin.include_tasks: apply.yml

- name: Check that the node is ready
  ansible.builtin.include_tasks: wait_ready.yml
