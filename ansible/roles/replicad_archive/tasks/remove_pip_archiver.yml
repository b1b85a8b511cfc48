---
# Release 0.5 wrote these units to /etc, where they would override the packaged ones.
- name: Look for units from release 0.5
  ansible.builtin.find:
    paths: /etc/systemd/system
    patterns: [replicad-archive.service, replicad-archive-verify.timer, replicad-archive-verify.service]
  register: replicad_archive_found

- name: Stop and disable the old units
  ansible.builtin.systemd_service:
    name: "{{ replicad_archive_file | basename }}"
    state: stopped
    enabled: false
  loop: "{{ replicad_archive_found.files | map(attribute='path') | sort(reverse=true) }}"
  loop_control:
    loop_var: replicad_archive_file

# Remove the virtual environment last, so that the next run can detect an interrupted removal.
- name: Remove the old units, scripts and virtual environment
  ansible.builtin.file:
    path: "{{ replicad_archive_file }}"
    state: absent
  loop:
    - /etc/systemd/system/replicad-archive.service
    - /etc/systemd/system/replicad-archive-verify.service
    - /etc/systemd/system/replicad-archive-verify.timer
    - /usr/local/bin/replicad-archive
    - "{{ replicad_archive_dir }}/verify.sh"
    - "{{ replicad_archive_dir }}/requirements.txt"
    # Remove only what venv created, because an operator may have put the archive itself in this directory.
    - /opt/replicad-archive/bin
    - /opt/replicad-archive/include
    - /opt/replicad-archive/lib64
    - /opt/replicad-archive/lib
    - /opt/replicad-archive/pyvenv.cfg
  loop_control:
    loop_var: replicad_archive_file

- name: Remove the empty directory
  ansible.builtin.command:
    argv: [find, /opt/replicad-archive, -maxdepth, "0", -empty, -delete]
    removes: /opt/replicad-archive
  failed_when: false # it may be a mount point
