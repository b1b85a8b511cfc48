---
- name: Give two uploaders an option, in drop-ins that sort before and after ours
  hosts: web-1:web-2
  gather_facts: false
  vars:
    drop_ins: /etc/systemd/system/systemd-journal-upload.service.d
  tasks:
    - name: Create the directory
      ansible.builtin.file: {path: "{{ drop_ins }}", state: directory, mode: "0755"}

    - name: Write the drop-in
      ansible.builtin.copy:
        dest: "{{ drop_ins }}/{{ 'override' if inventory_hostname == 'web-1' else 'site' }}.conf"
        content: |
          [Service]
          ExecStart=
          ExecStart=/lib/systemd/systemd-journal-upload --save-state --follow=yes
        mode: "0644"

- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy
