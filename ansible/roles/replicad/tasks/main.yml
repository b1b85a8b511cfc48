---
# deploy.yml runs these three steps on all hosts before the first node is started.
- name: Check and prepare the host
  ansible.builtin.include_tasks: "{{ replicad_step }}.yml"
  loop: [check, check_id_key, prepare]
  loop_control:
    loop_var: replicad_step
  when: replicad_key is not defined

- name: Install a certificate
  ansible.builtin.import_tasks: tls.yml

- name: Write the node's files
  ansible.builtin.import_tasks: configure.yml

- name: Start the node
  ansible.builtin.import_tasks: start.yml
  vars:
    replicad_begins_log: "{{ replicad_role == 'master' }}"
