---
# Wait until there is an open master, and set replicad_status. A started unit is not enough: it is active without a
# master, too. With replicad_wait_or_new, a new cluster also ends the wait.
- name: Wait for a master and report a failure
  vars:
    replicad_status_optional: true
    replicad_status_timeout: "{{ replicad_ready_timeout }}"
    replicad_status_until: "{{ replicad_has_master or (replicad_wait_or_new | default(false) and replicad_is_new_cluster) }}"
  block:
    - name: Wait for a master
      ansible.builtin.include_tasks: status.yml

    - name: Report why there is no master
      ansible.builtin.include_tasks: fail_with_firewall_hint.yml
      when: not replicad_status_until
      vars:
        replicad_failure_message: "There is no open master. {{ replicad_status_text }}"
