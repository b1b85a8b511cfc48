---
- name: Enroll a host that has no apt and keeps its CAs where RHEL does
  hosts: web-2
  gather_facts: false
  vars:
    hidden_programs: [/usr/bin/apt-get, /usr/bin/dpkg, /usr/bin/dpkg-query]
    uploader: /lib/systemd/systemd-journal-upload
  tasks:
    - name: Undo the enrollment, and hide apt and the uploader
      ansible.builtin.shell: |
        set -e
        systemctl stop systemd-journal-upload
        install -D -m 644 /etc/systemd/journal-upload.conf.d/replicad-ca.crt /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem
        rm -r /etc/systemd/journal-upload.conf.d
        for program in {{ hidden_programs | join(' ') }} {{ uploader }}; do mv "$program" "$program.hidden"; done
        logger enrolledwithoutapt
      changed_when: true

    - name: Check that the playbook says what to install
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_fails: true
        expected_texts: [web-2 has neither apt nor dnf]

    - name: Provide the uploader
      ansible.builtin.command: mv {{ uploader }}.hidden {{ uploader }}
      changed_when: true

    - name: Enroll the host with the CAs that it trusts
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--extra-vars={{ {'replicad_journal_ca': ca_template} | to_json }}"]
        ca_template: !unsafe "{{ '' if inventory_hostname == 'web-2' else replicad_fleet_dir ~ '/ca.crt' }}"

    - name: Wait for the host's entry
      replicad.cluster.cli:
        arguments: [list, "MESSAGE:=enrolledwithoutapt", --author, journal-web-2]
        addresses: "{{ load_addresses }}"
        token: "{{ lab_token }}"
        read_only: true
      delegate_to: log-1
      register: entries
      until: entries.objects | length == 1
      retries: 30
      delay: 2

    - name: Restore apt
      ansible.builtin.command: mv {{ item }}.hidden {{ item }}
      loop: "{{ hidden_programs }}"
      changed_when: true

    - name: Return to the cluster's CA
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
