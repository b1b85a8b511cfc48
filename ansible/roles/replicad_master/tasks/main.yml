---
- name: Deploy the node
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    public: true
  vars:
    replicad_role: master

- name: Mark a new cluster, and wait for a master
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: init
  when: not ansible_check_mode

- name: Make this node the master if failover is manual
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: make_master
  when: replicad_failover == 'manual' and not ansible_check_mode

- name: Check that the cluster replicates
  ansible.builtin.include_tasks: check_replication.yml
