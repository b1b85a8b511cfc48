---
- name: Report the service in check mode
  ansible.builtin.include_tasks: check_mode_new_host.yml
  vars:
    replicad_check_mode_message: would enable and start replicad.service
  when: replicad_lacks_packages

- name: Start the service and report a failure
  when: not replicad_lacks_packages
  block:
    - name: Enable and start the service
      ansible.builtin.systemd_service:
        name: replicad.service
        enabled: true
        state: started
        daemon_reload: true
      register: replicad_service
  rescue:
    - name: Report why the node did not start
      ansible.builtin.include_tasks: fail_not_ready.yml

- name: Store whether the service was started now
  ansible.builtin.set_fact:
    replicad_started: "{{ replicad_service is changed and (replicad_service.status.ActiveState | default('')) != 'active' }}"
