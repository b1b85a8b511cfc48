---
- name: Wait until the node is ready
  when: not (ansible_check_mode and (replicad_lacks_packages or replicad_started | default(false)))
  block:
    - name: Wait until systemd reports the node as active
      ansible.builtin.systemd_service:
        name: replicad.service
      register: replicad_ready
      until: replicad_ready.status.ActiveState == 'active'
      retries: "{{ replicad_ready_timeout }}"
      delay: 1

    - name: Wait until the node has caught up with the master
      ansible.builtin.include_tasks: wait_in_sync.yml
  rescue:
    - name: Report why the node is not ready
      ansible.builtin.include_tasks: fail_not_ready.yml
