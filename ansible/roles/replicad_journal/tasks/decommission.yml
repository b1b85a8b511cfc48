---
# Stop uploading the journal, and delete the token. An uploader that this role has not set up is left alone.
- name: Stop and disable the uploader
  ansible.builtin.systemd_service:
    name: systemd-journal-upload.service
    state: stopped
    enabled: false
  when: "'journals' in replicad_host.clients"

- name: Delete the uploader's settings
  ansible.builtin.file:
    path: "{{ replicad_journal_path }}"
    state: absent
  loop: "{{ _replicad_journal_files + (_replicad_journal_position if _replicad_journal_purges else []) }}"
  loop_control:
    loop_var: replicad_journal_path
  vars:
    _replicad_journal_purges: >-
      {{ replicad_decommission_purge | default('') == _replicad_journal_cluster.replicad_cluster | default('replicad') }}
    # Once the log is deleted, a new one should receive the whole journal.
    _replicad_journal_position: [/var/lib/systemd/journal-upload/state]
    # The settings go last, so that an interrupted run still finds them.
    _replicad_journal_files:
      - "{{ _replicad_journal_unit_dir }}/replicad.conf"
      - "{{ _replicad_journal_dir }}/replicad-ca.crt"
      - "{{ _replicad_journal_dir }}/replicad.conf"
  when: "'journals' in replicad_host.clients"

- name: Reload systemd
  ansible.builtin.systemd_service:
    daemon_reload: true
