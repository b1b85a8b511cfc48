---
# Apply _replicad_update_role, or only its _replicad_update_tasks. A failure must not hold up the other services, so it
# is left to ../summary.yml.
- name: Update the {{ _replicad_update_name }}
  when: inventory_hostname not in groups['_replicad_lost'] | default([])
  block:
    - name: Skip an unreachable host
      ansible.builtin.fail:
        msg: the host is unreachable
      when: "'error' in replicad_host | default({})"

    - name: Apply the role
      ansible.builtin.include_role:
        name: "{{ _replicad_update_role }}"
        tasks_from: "{{ _replicad_update_tasks | default('main') }}"
      vars:
        replicad_has_passed_preflight: true
  rescue:
    - name: Remember the failure
      ansible.builtin.set_fact:
        _replicad_failures: >-
          {{ _replicad_failures | default([])
             + ['The %s on %s was not updated: %s' | format(
                  _replicad_update_name, inventory_hostname, ansible_failed_result.msg | default('see above'))] }}
