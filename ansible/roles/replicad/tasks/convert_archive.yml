---
# Turn this host's archive into the backup file _replicad_restore_path on the controller.
- name: Convert the archive
  block:
    - name: Create the backup directory on the controller
      ansible.builtin.file:
        path: "{{ _replicad_backup_path }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      become: false
      vars:
        ansible_python_interpreter: "{{ ansible_playbook_python }}"
        ansible_become: false # an inventory variable would override the keyword

    - name: Remove leftovers from interrupted runs
      ansible.builtin.include_tasks: remove_temp_copies.yml

    - name: Create a temporary directory
      ansible.builtin.tempfile:
        state: directory
        path: "{{ replicad_backup_space }}"
        prefix: replicad-restore-
      register: _replicad_convert_dir

    - name: Verify the archive and write a backup
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_archive
        tasks_from: read
      vars:
        _replicad_archive_action: convert
        _replicad_archive_out: "{{ _replicad_convert_dir.path }}/backup"

    - name: Remember any problems with the archive
      ansible.builtin.set_fact:
        _replicad_warnings: "{{ _replicad_archive.notes }}"

    - name: Fetch the backup
      replicad.cluster.transfer:
        direction: download
        remote: "{{ _replicad_convert_dir.path }}/backup"
        local: "{{ _replicad_restore_path }}"
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ _replicad_convert_dir.path }}"
        state: absent
      when: _replicad_convert_dir.path is defined
