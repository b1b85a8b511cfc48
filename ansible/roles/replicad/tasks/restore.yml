---
- name: Identify the backup that was made from the archive
  ansible.builtin.include_tasks: restore_checksum.yml
  when: "'_replicad_source' in groups"

- name: Move an outdated log aside
  ansible.builtin.include_tasks: set_aside.yml
  when: inventory_hostname not in _replicad_restore.restored and not ansible_check_mode

- name: Install a certificate
  ansible.builtin.import_tasks: tls.yml

- name: Write the node's files
  ansible.builtin.import_tasks: configure.yml

- name: Remove leftovers from interrupted runs
  ansible.builtin.include_tasks: remove_temp_copies.yml

- name: Restore the log
  when: inventory_hostname not in _replicad_restore.restored and not ansible_check_mode
  block:
    # An interrupted run leaves replicad-cli running, with the log ID that is in the marker.
    - name: Check that no earlier run is still copying
      ansible.builtin.import_tasks: check_no_copy.yml

    - name: Create a temporary directory for the backup
      ansible.builtin.tempfile:
        state: directory
        path: "{{ replicad_backup_space }}"
        prefix: replicad-restore-
      register: replicad_restore_temp_dir

    - name: Copy the backup to the host
      replicad.cluster.transfer:
        direction: upload
        local: "{{ _replicad_restore_path }}"
        remote: "{{ replicad_restore_temp_dir.path }}/backup"

    - name: Copy the checkpoint and policy that were saved for this backup
      ansible.builtin.copy:
        src: "{{ _replicad_restore_evidence[replicad_kind] }}"
        dest: "{{ replicad_restore_temp_dir.path }}/{{ replicad_kind }}"
        mode: "0600"
      loop: "{{ _replicad_restore_evidence | list }}"
      loop_control:
        loop_var: replicad_kind

    # The nodes verify the backup themselves, so not even the archiver's host can forge it.
    - name: Copy the policy from the fleet directory
      ansible.builtin.copy:
        content: "{{ _replicad_policy_files | replicad.cluster.policy_for(_replicad_restore_path) }}"
        dest: "{{ replicad_restore_temp_dir.path }}/policy"
        mode: "0600"
      when: backup is not defined

    - name: Copy the saved erasure orders
      ansible.builtin.copy:
        src: "{{ _replicad_orders_file }}"
        dest: "{{ replicad_restore_temp_dir.path }}/erasure.orders"
        mode: "0600"
      when: _replicad_orders_file is exists

    # The restored log is moved into place atomically. This marker lets a rerun recognize which backup it came from.
    - name: Record which backup is being restored
      ansible.builtin.copy:
        content: "{{ _replicad_restore_checksum }} {{ replicad_restore_log_id }}\n"
        dest: "{{ _replicad_restore_marker }}"
        owner: root
        group: root
        mode: "0600"

    # Release 0.9 has no options for this, and does not need them.
    - name: Check whether the command must be told to continue without orders
      ansible.builtin.command: replicad-cli restore --help
      changed_when: false
      register: _replicad_restore_help
      when: replicad_restore_without_orders | bool

    - name: Verify the backup and restore the log
      replicad.cluster.cli:
        arguments: >-
          {{ ['restore', '--yes', '--log-id', replicad_restore_log_id, replicad_directory ~ '/backup']
             + (['--checkpoint', replicad_directory ~ '/checkpoint'] if 'checkpoint' in _replicad_restore_evidence else [])
             + (['--policy', replicad_directory ~ '/policy'] if 'policy' in _replicad_restore_evidence or backup is not defined else [])
             + (['--orders', replicad_directory ~ '/erasure.orders'] if _replicad_orders_file is exists else [])
             + ([] if '--no-orders' not in _replicad_restore_help.stdout | default('')
                else ['--skip-untrusted-orders' if _replicad_orders_file is exists else '--no-orders'])
             + (['--all-signatures'] if replicad_restore_all_signatures | bool else [])
             + (['--unproved'] if replicad_restore_unproved | bool else []) }}
        background: true
      vars:
        replicad_directory: "{{ replicad_restore_temp_dir.path }}"
      register: replicad_restore_result

    - name: Report the erasure orders, including any that were skipped
      ansible.builtin.debug:
        msg: |
          Restored {{ replicad_restore_result.objects[0].size }} records.
          {% if _replicad_orders_file is exists %}
          Erasure orders applied in addition to the backup's: {{ replicad_restore_result.objects[0].newer_orders }}.
          {% endif %}
          {% for note in replicad_restore_result.notes %}
          WARNING: {{ note }}
          {% endfor %}
  always:
    - name: Remove the copy of the backup
      ansible.builtin.file:
        path: "{{ replicad_restore_temp_dir.path }}"
        state: absent
      when: replicad_restore_temp_dir.path is defined

- name: Record the ID of the restored log
  replicad.cluster.fleet_cluster:
    directory: "{{ replicad_fleet_dir }}"
    log_id: "{{ replicad_restore_log_id }}"
  run_once: true

- name: Limit the validity of a lost key
  when:
    - not ansible_check_mode
    - _replicad_node_info.former_keys | default([]) | rejectattr('until', 'defined') | length > 0
  block:
    - name: Count the records that an earlier run restored
      replicad.cluster.cli:
        arguments: [verify, --config, "{{ _replicad_config_file }}"]
        read_only: true
        background: true
      register: replicad_restore_verified
      when: replicad_restore_result is skipped

    - name: Record the end offset of the old key
      replicad.cluster.fleet_node:
        directory: "{{ replicad_fleet_dir }}"
        node: "{{ replicad_node }}"
        event: keys_end
        value: >-
          {{ replicad_restore_verified.objects[0].records if replicad_restore_result is skipped
             else replicad_restore_result.objects[0].size }}
