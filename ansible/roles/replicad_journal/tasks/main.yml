---
- name: Look for the uploader, the public CAs and a package manager
  ansible.builtin.command:
    argv: "{{ ['ls', '-dL'] + _replicad_journal_paths.values() | list }}"
  register: _replicad_journal_listing
  changed_when: false
  failed_when: _replicad_journal_listing.rc not in [0, 1, 2] # some are always missing
  check_mode: false

- name: Install systemd-journal-upload
  when: _replicad_journal_packages != []
  block:
    - name: Check that the host has a supported package manager
      ansible.builtin.assert:
        that: "'apt' in _replicad_journal_present or 'dnf' in _replicad_journal_present"
        quiet: true
        fail_msg: >-
          {{ inventory_hostname }} has neither apt nor dnf. Install its equivalent of
          {{ _replicad_journal_packages | join(' and ') }} and run the playbook again{{
          '. Instead of the public CAs, you can set replicad_journal_ca' if 'ca-certificates' in _replicad_journal_packages else '' }}

    - name: Install with apt
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: install_system
      vars:
        replicad_system_packages: "{{ _replicad_journal_packages }}"
      when: "'apt' in _replicad_journal_present"

    # The dnf module needs bindings that the host's Python may lack.
    - name: Install with dnf
      ansible.builtin.command:
        argv: "{{ [_replicad_journal_paths.dnf, 'install', '--assumeyes'] + _replicad_journal_packages }}"
      changed_when: true
      when: "'apt' not in _replicad_journal_present"

- name: Install the CA certificate
  replicad.cluster.service:
    files: "{{ _replicad_journal_own_ca }}"
  when: _replicad_journal_own_ca != []

# The service would only keep retrying, so detect connection and authentication problems here.
- name: Check that the gateway accepts the host's token
  ansible.builtin.uri:
    url: "{{ replicad_journal_url | trim('/') }}/upload"
    method: POST
    url_username: journal
    url_password: "{{ _replicad_journal_token }}"
    force_basic_auth: true
    ca_path: "{{ _replicad_journal_ca_file }}"
    use_proxy: false
  when: not ansible_check_mode

- name: Forget the upload position
  when: replicad_journal_resend | bool
  block:
    - name: Stop the service
      ansible.builtin.systemd_service:
        name: systemd-journal-upload.service
        state: stopped

    - name: Delete the service's state
      ansible.builtin.file:
        path: /var/lib/systemd/journal-upload/state
        state: absent

- name: Write the settings, and start or restart the uploader
  replicad.cluster.service:
    name: systemd-journal-upload.service
    files: "{{ _replicad_journal_own_ca + _replicad_journal_settings }}"
  vars:
    _replicad_journal_settings:
      # This file comes first, because the service would log the token without it.
      - dest: "{{ _replicad_journal_unit_dir }}/replicad.conf"
        content: "{{ lookup('ansible.builtin.file', 'replicad.conf', rstrip=false) }}"
        restarts: true
      - dest: "{{ _replicad_journal_dir }}/replicad.conf"
        secret: "{{ lookup('ansible.builtin.template', 'journal-upload.conf.j2') }}"
        group: systemd-journal
        mode: "0640"
        restarts: true

- name: Group the hosts whose journals should arrive
  ansible.builtin.group_by:
    key: _replicad_senders
  changed_when: false
  when: not ansible_check_mode
