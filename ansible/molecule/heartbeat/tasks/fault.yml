---
# `fault.cause` on `fault.host` must stop the heartbeats of `fault.sender` with `fault.reason`, until `fault.repair`.
- name: Cause {{ fault.name }} # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ fault.cause }}"
  delegate_to: "{{ fault.host }}"
  changed_when: true

- name: Wait for the reason in the journal
  ansible.builtin.shell: |
    ! systemctl start replicad-heartbeat && journalctl --sync &&
      journalctl -t replicad-heartbeat --lines=2 --output=cat
  delegate_to: "{{ fault.sender }}"
  register: journal
  until: journal.stdout is search(fault.reason)
  retries: 30
  delay: 1
  changed_when: false

- name: Forget the earlier requests
  ansible.builtin.command: truncate --size=0 /srv/requests
  changed_when: true

- name: Run the check again
  ansible.builtin.systemd_service: &check
    name: replicad-heartbeat
    state: restarted
  delegate_to: "{{ fault.sender }}"
  failed_when: false

- name: Check that no heartbeat arrived
  ansible.builtin.shell: "! grep check={{ fault.sender }} /srv/requests"
  changed_when: false

- name: Repair the fault # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ fault.repair }}"
  delegate_to: "{{ fault.host }}"
  changed_when: true

- name: Wait until the check passes
  ansible.builtin.systemd_service: *check
  delegate_to: "{{ fault.sender }}"
  register: check
  until: check is succeeded
  retries: 30
  delay: 1

- name: Check that a heartbeat arrived
  ansible.builtin.command: grep check={{ fault.sender }} /srv/requests
  changed_when: false
