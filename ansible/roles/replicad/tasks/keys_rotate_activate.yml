---
- name: Activate the new key
  when: replicad_restart_needed
  block:
    - name: Replace the key
      ansible.builtin.include_tasks: keys_rotate_step.yml
      vars:
        replicad_rotate_step: activate

    # systemd passes the key as a credential, which it copies only at a start.
    - name: Restart the node
      ansible.builtin.include_tasks: restart.yml
