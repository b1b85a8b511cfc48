---
- name: Provide the unrelated CAs that the next checks use
  hosts: all
  gather_facts: false
  tasks:
    - name: Copy the controller's CAs
      ansible.builtin.copy:
        src: /etc/ssl/certs/ca-certificates.crt
        dest: /etc/ssl/certs/
        mode: "0644"

- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Check the archives
  ansible.builtin.import_playbook: ../shared/verify_archive.yml

- name: Check the other services, and decommission
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Post through each gateway
      ansible.builtin.uri:
        url: https://{{ ansible_host }}:8443/v1/messages
        method: POST
        body: through the gateway
        headers:
          Authorization: Bearer {{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}
        ca_path: /etc/replicad-gateway/ca.crt
        use_proxy: false
        status_code: 201

    - name: Run the archive verification
      ansible.builtin.systemd_service:
        name: replicad-archive-verify.service
        state: started

    - name: Check that a second deployment changes nothing, even with an explicit interpreter
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--limit=log-1, --extra-vars=ansible_python_interpreter=/usr/bin/python3]
        unchanged: true

    - name: Check that an optional feature names the package it needs
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--limit=log-1, --extra-vars=replicad_firewall=true]
        playbook_fails: true
        expected_texts: [Cannot install nftables]

    - name: Remove the cluster
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=replicad replicad_decommission_purge=replicad]

    - name: Check that the runtime is gone, and that the hosts have stayed offline
      ansible.builtin.shell: test ! -e /usr/lib/replicad && test -z "$(ip route show default)"
      changed_when: false
