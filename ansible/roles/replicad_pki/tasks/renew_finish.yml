---
- name: Remove the temporary CA rotation files
  ansible.builtin.file:
    path: "{{ replicad_pki_dir }}/{{ replicad_pki_file }}"
    state: absent
  loop: [ca-old.crt, ca-next.key, ca-next.crt]
  loop_control:
    loop_var: replicad_pki_file
  when: replicad_pki_ca_stage == 'drop'
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword

- name: Remember the next step # noqa: var-naming[no-role-prefix]
  ansible.builtin.set_fact:
    _replicad_result: "{{ replicad_pki_next[replicad_pki_ca_stage] }}"
  vars:
    replicad_pki_next:
      trust: >-
        All nodes trust both CAs. Copy {{ replicad_pki_dir }}/ca.crt, which contains both, to all clients. If you use
        Ansible Vault, encrypt the new ca-next.key. Then run replicad.cluster.rotate_certs -e replicad_pki_ca_stage=issue
      issue: >-
        All nodes now use certificates from the new CA. Reissue any client certificates. Then run
        replicad.cluster.rotate_certs -e replicad_pki_ca_stage=drop
      drop: The old CA has been removed. Copy {{ replicad_pki_dir }}/ca.crt to the clients
