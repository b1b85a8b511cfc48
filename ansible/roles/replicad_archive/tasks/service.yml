---
- name: Create the archive directory
  ansible.builtin.file:
    path: "{{ replicad_archive_target }}"
    state: directory
    owner: replicad-archive
    group: replicad-archive
    mode: "0750"
  when: not _replicad_archive_is_bucket

- name: Write the settings, the drop-ins, and the policies that the weekly check needs for earlier histories
  replicad.cluster.service:
    files: >-
      {%- set files = [
            {'dest': _replicad_archive_dir ~ '/ca.crt', 'content': _replicad_ca},
            {'dest': _replicad_archive_dir ~ '/environment', 'secret': _replicad_archive_environment, 'mode': '0600'}] -%}
      {%- for policy in replicad_fleet_dir | replicad.cluster.former_policies -%}
      {%-   set _ = files.append({'dest': _replicad_archive_dir ~ '/policies/' ~ policy | basename,
                                 'content': lookup('ansible.builtin.file', policy, rstrip=false)}) -%}
      {%- endfor -%}
      {%- for path, text in _replicad_archive_drop_ins.items() -%}
      {%-   set _ = files.append({'dest': path, 'content': _replicad_archive_heading ~ text}) -%}
      {%- endfor -%}
      {{ files }}
  vars:
    _replicad_archive_environment: "{{ lookup('ansible.builtin.template', 'environment.j2') }}"
    _replicad_archive_heading: "# Written by Ansible. Changes are overwritten by the next run.\n"
  register: _replicad_archive_written

# Exit code 6 means that the consumer already exists and its position has moved.
- name: Add the consumer
  replicad.cluster.cli:
    arguments: [consumers, add, "{{ replicad_archive_consumer }}", --from, start, --owner, archiver]
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    success_codes: [0, 6]
  delegate_to: "{{ _replicad_archive_admin_host }}"
  changed_when: _replicad_archive_dir ~ '/environment' in _replicad_archive_written.files
  register: _replicad_archive_added

# The default name implies this. Exit code 2 means release 0.9, which needs no declaration.
- name: Declare that the consumer is an archiver's
  replicad.cluster.cli:
    arguments: [consumers, reset, "{{ replicad_archive_consumer }}", --archiver]
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    success_codes: [0, 2]
  delegate_to: "{{ _replicad_archive_admin_host }}"
  changed_when: _replicad_archive_added is changed
  when: replicad_archive_consumer != 'archive' and _replicad_archive_added.rc == 0

- name: Let the archiver continue after a loss
  ansible.builtin.include_tasks: resume.yml
  when: _replicad_archive_follows_loss

- name: Start or restart the archiver, and check that it works
  replicad.cluster.archiver:
    restart: >-
      {{ _replicad_archive_written.files | reject('search', '/ca.crt$|/policies/') | length > 0
         or _replicad_has_new_history | default(false) }}

- name: Start the timer
  ansible.builtin.systemd_service:
    name: replicad-archive-verify.timer
    enabled: true
    state: started

# The check first archives a file that the new policy verifies. It can take hours, and has its own alert.
- name: Start verifying the archive after a recovery
  ansible.builtin.systemd_service:
    name: replicad-archive-verify.service
    state: restarted
    no_block: true
  when: _replicad_has_new_history is defined

# An unreachable repository must not stop a restore. The alert or the receiver reports what is then missing.
- name: Install the packages that monitor the verification
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install_system
    apply:
      ignore_errors: true
  vars:
    replicad_system_packages: >-
      {{ (['prometheus-node-exporter', 'dbus'] if replicad_archive_exporter | bool else [])
         + (['ca-certificates'] if replicad_archive_heartbeat_url is match('https') else []) }}
  when: replicad_system_packages != []
