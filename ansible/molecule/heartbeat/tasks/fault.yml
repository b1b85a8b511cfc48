---
# `fault.cause` on `fault.host` must stop the heartbeats of `fault.sender` with `fault.reason`, until `fault.repair`.
# If `fault.check` names the sender's second heartbeat, only that one must stop.
- name: Cause {{ fault.name }} # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ fault.cause }}"
  delegate_to: "{{ fault.host }}"
  changed_when: true

- name: Wait for the reason in the journal
  ansible.builtin.shell: |
    {{ '' if 'check' in fault else '!' }} systemctl start replicad-heartbeat && journalctl --sync &&
      journalctl -t replicad-heartbeat --lines=4 --output=cat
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
  ansible.builtin.systemd_service:
    name: replicad-heartbeat
    state: restarted
  delegate_to: "{{ fault.sender }}"
  failed_when: false

- name: Check that no heartbeat arrived
  ansible.builtin.shell: "! grep check={{ fault.check | default(fault.sender) }} /srv/requests"
  changed_when: false

- name: Check that the cluster's heartbeat continues
  ansible.builtin.command: grep check={{ fault.sender }} /srv/requests
  changed_when: false
  when: "'check' in fault"

- name: Repair the fault # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ fault.repair }}"
  delegate_to: "{{ fault.host }}"
  changed_when: true

- name: Wait until the check passes without complaint
  ansible.builtin.shell: |
    since=$(date +@%s.%6N) && systemctl restart replicad-heartbeat && journalctl --sync &&
      journalctl --quiet -t replicad-heartbeat --since="$since"
  delegate_to: "{{ fault.sender }}"
  register: check
  until: check is succeeded and check.stdout == ''
  retries: 30
  delay: 1
  changed_when: false

- name: Check that a heartbeat arrived
  ansible.builtin.command: grep check={{ fault.check | default(fault.sender) }} /srv/requests
  changed_when: false
