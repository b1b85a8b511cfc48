---
# Copy this host's log to the controller. The file is renamed to its final name only after it is complete and verified.
- name: Report the backup in check mode
  ansible.builtin.debug:
    msg: would copy the log of {{ replicad_node }} to {{ _replicad_backup_path }}
  when: ansible_check_mode

- name: Copy the log
  when: not ansible_check_mode
  block:
    # This comes first, so that a wrong path fails before a copy that can take hours.
    - name: Create the backup and checkpoint directories on the controller
      ansible.builtin.file:
        path: "{{ replicad_directory }}"
        state: directory
        mode: "0700"
      loop: ["{{ _replicad_backup_path }}", "{{ _replicad_checkpoint_dir }}"]
      loop_control:
        loop_var: replicad_directory
      delegate_to: localhost
      become: false
      vars: &controller
        ansible_python_interpreter: "{{ ansible_playbook_python }}"
        ansible_become: false # an inventory variable would override the keyword

    - name: Remove leftovers from interrupted runs
      ansible.builtin.include_tasks: remove_temp_copies.yml

    - name: Create a temporary directory
      ansible.builtin.tempfile:
        state: directory
        path: "{{ replicad_backup_space }}"
        prefix: replicad-backup-
      register: replicad_backup_temp_dir
      changed_when: false

    - name: Copy and verify the log
      replicad.cluster.cli:
        arguments: [backup, --out, "{{ replicad_backup_temp_dir.path }}", --temporary]
        background: true
      register: replicad_backup_result

    - name: Fetch the copy
      replicad.cluster.transfer:
        direction: download
        remote: "{{ _replicad_backup_file }}"
        local: "{{ _replicad_backup_part }}"

    - name: Save the checkpoint and policy separately from the backup
      ansible.builtin.copy:
        content: "{{ _replicad_backup_info[replicad_kind] }}"
        dest: "{{ _replicad_checkpoint_dir }}/{{ _replicad_backup_file | basename }}.{{ replicad_kind }}"
        mode: "0644"
      loop: "{{ _replicad_checkpoint_kinds if _replicad_backup_info.checkpoint | default('', true) else [] }}"
      loop_control:
        loop_var: replicad_kind
      delegate_to: localhost
      become: false
      vars: *controller

    - name: Move the file into place
      ansible.builtin.command:
        argv:
          - sh
          - -ec
          - chmod 600 "$1"; sync "$1"; mv "$1" "$2"; sync "${2%/*}"
          - sh
          - "{{ _replicad_backup_part }}"
          - "{{ _replicad_backup_destination }}"
      delegate_to: localhost
      become: false
      changed_when: true
      vars: *controller
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ replicad_backup_temp_dir.path }}"
        state: absent
      when: replicad_backup_temp_dir.path is defined
      changed_when: false

# See replicad/storage/last_backup.py. Root must not follow links in a directory that the daemon controls.
- name: Record the stored backup for the node's metrics
  ansible.builtin.command:
    argv: [runuser, -u, replicad, --, sh, -ec, "cat >last-backup.new; mv -fT last-backup.new last-backup"]
    chdir: "{{ replicad_data_dir }}"
    stdin: "{{ (_replicad_backup_file | split('-') | last | to_datetime('%Y%m%dT%H%M%S%z.backup')).timestamp() | int }}"
  changed_when: true
  ignore_errors: true # noqa: ignore-errors (a node with a full disk can still be backed up)
  when: not ansible_check_mode

- name: Remove old backups
  ansible.builtin.file:
    path: "{{ replicad_backup_old }}"
    state: absent
  loop: >-
    {{ [] if ansible_check_mode else _replicad_backup_path | replicad.cluster.old_backups(
         replicad_cluster, _replicad_fleet_nodes, replicad_backup_keep | int, _replicad_backup_destination) }}
  loop_control:
    loop_var: replicad_backup_old
  delegate_to: localhost
  become: false
  vars: *controller

- name: Remember the backup
  ansible.builtin.set_fact:
    _replicad_result: >-
      {{ _replicad_backup_destination }}: {{ _replicad_backup_info.size }} records from {{ replicad_node }},
      {{ _replicad_backup_info.bytes }} bytes, root {{ _replicad_backup_info.root }}. Back up {{ replicad_fleet_dir }}
      too; replicad.cluster.restore needs it{{ '' if _replicad_backup_info.checkpoint | default('', true) else
      '. The backup has NO CHECKPOINT, so a restore needs -e replicad_restore_unproved=true' }}
  when: not ansible_check_mode
