---
# Mark a new cluster on this node, which has the role master. The running nodes are asked, not the hosts of this run: a
# host that is down or excluded with --limit may have the only copy of a log.
- name: Wait until there is a master or all nodes report that they are empty
  ansible.builtin.include_tasks: wait_for_master.yml
  vars:
    replicad_wait_or_new: true

- name: Begin the log of a new cluster
  when: replicad_is_new_cluster
  block:
    - name: Stop the empty node
      ansible.builtin.systemd_service:
        name: replicad.service
        state: stopped

    - name: Mark the cluster as new
      replicad.cluster.cli:
        arguments: [init, --config, "{{ replicad_config_file }}"]

    - name: Start the node again
      ansible.builtin.include_tasks: restart.yml

    - name: Wait for the first epoch
      ansible.builtin.include_tasks: wait_for_master.yml
