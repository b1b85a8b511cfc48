---
- name: Check that every acknowledged post is in every log exactly once
  ansible.builtin.command:
    argv: "{{ load_program + ['check'] + load_arguments }}"
    chdir: "{{ lab_project }}"
  changed_when: false

- name: Log a line on each sender
  ansible.builtin.command: logger after{{ fleet }}
  delegate_to: "{{ item }}"
  loop: "{{ [machines[fleet][0], machines[fleet][2]] + senders }}"
  changed_when: true

- name: Check that the lines arrive
  ansible.builtin.command: replicad-cli count --by @author --output json after{{ fleet }}
  register: lines
  until: lines.rc == 0 and (lines.stdout | from_json).distinct == 2 + senders | length
  retries: 30
  delay: 1
  changed_when: false

- name: Check the archiver, its weekly check and the Prometheus targets
  ansible.builtin.shell: |
    set -ex
    systemctl start replicad-archive-verify || { journalctl -n 30 -u replicad-archive-verify; exit 1; }
    systemctl is-active replicad-archive
    test ! -e /var/lib/replicad-archive/_damaged
    grep -F {{ hostvars[machines[fleet][0]].ansible_host }}: /etc/prometheus/replicad/prod.targets.yml
  delegate_to: ops
  changed_when: false

- name: Check that the heartbeat finds the nodes, the gateway and the archive healthy
  ansible.builtin.systemd_service:
    name: replicad-heartbeat
    state: started
  delegate_to: "{{ machines[fleet][0] }}"

- name: Check that the status is healthy, and that deploy has nothing left to do
  ansible.builtin.include_tasks: unchanged.yml
  loop: [status, deploy]
  loop_control:
    loop_var: playbook
  vars:
    succeeds: true
