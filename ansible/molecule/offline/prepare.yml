---
- name: Disconnect the hosts, and check that impossible deployments are rejected
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Remove the default route and the CA store
      ansible.builtin.shell: ip route del default && dpkg --purge ca-certificates
      changed_when: true

    - name: Make one host look like another distribution
      ansible.builtin.shell: rm /etc/os-release && printf 'ID="rocky"\nPRETTY_NAME="Rocky Linux 9"\n' >/etc/os-release
      changed_when: true
      when: inventory_hostname == 'log-3'

    - name: Deploy before the packages are built
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=replicad_deb_dir=/nonexistent]
        playbook_fails: true
        unchanged: true
        expected_texts: [make deb ARCHS=, "log-3: Rocky Linux 9 is not supported"]

    - name: Restore the distribution's name
      ansible.builtin.file:
        path: /etc/os-release
        src: ../usr/lib/os-release
        state: link
        force: true
