---
- name: Deploy both clusters
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Run the playbooks
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: "{{ item[0] }}"
        fleet: "{{ item[1] }}"
      loop: [[deploy, single], [auditors, single], [deploy, three]]

    - name: Verify the archive
      ansible.builtin.systemd_service:
        name: replicad-archive-verify
        state: started
      delegate_to: solo

    - name: Check that all heartbeats arrive, and that the timer repeats them
      ansible.builtin.wait_for:
        path: /srv/requests
        search_regex: (?s)check={{ item }}
        timeout: 300
      loop: [log-1, senders, archive, auditor, solo.*solo.*solo]
