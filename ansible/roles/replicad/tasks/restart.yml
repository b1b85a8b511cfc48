---
- name: Restart the node and report a failure
  block:
    - name: Restart the node
      ansible.builtin.systemd_service:
        name: replicad.service
        state: restarted
        daemon_reload: true
  rescue:
    - name: Report why the node did not start
      ansible.builtin.include_tasks: fail_not_ready.yml
