---
# Post a message with w=all and list it on every node. Other playbooks import this one.
- name: Check that the cluster replicates
  hosts: master
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Load the role's variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: package_versions
        public: true

    - name: Post and list a message
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_master
        tasks_from: check_replication
