---
- name: Provide a receiver and a timestamp authority
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Start the servers
      ansible.builtin.include_tasks: ../shared/tasks/outside_services.yml

- name: Give the single node a small disk and short timestamp intervals
  hosts: solo
  gather_facts: false
  tasks:
    - name: Copy the launcher
      ansible.builtin.copy:
        src: node.py
        dest: /srv/
        mode: "0644"

    - name: Mount the disk and override the unit
      ansible.builtin.shell: |
        set -e
        mkdir -p /srv/disk /etc/systemd/system/replicad.service.d
        mount -t tmpfs -o size=400M,mode=755 tmpfs /srv/disk
        printf '[Service]\nExecStart=\nExecStart=/usr/lib/replicad/bin/python3 /srv/node.py --config /etc/replicad.yaml\n' \
          >/etc/systemd/system/replicad.service.d/test.conf
      changed_when: true
