---
- name: Provide a receiver and a rules file
  hosts: watch
  gather_facts: false
  tasks:
    - name: Copy the receiver
      ansible.builtin.copy:
        src: receiver.py
        dest: /srv/
        mode: "0644"

    - name: Start the receiver
      ansible.builtin.command: systemd-run python3 /srv/receiver.py
      changed_when: true

    - name: Add a rule to the starter rules
      ansible.builtin.copy:
        content: |
          {{ lookup('ansible.builtin.file', lab_project ~ '/replicad/rules/starter.yaml') | replace('notify: []', 'notify: [HOOK]') }}
            unknown-user: {query: '@program:sshd event.action:ssh_invalid_user', show: [user.name]}
        dest: "{{ replicad_rules }}"
        mode: "0644"
      delegate_to: localhost
