---
# Upgrade one node at a time while the cluster stays online. As with replicad.cluster.deploy, the packages come from
# replicad_deb_dir or apt. If a run fails, run it again.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: upgrade
    replicad_package_state: latest
    replicad_playbook_groups: [replicad_gateways, replicad_archivers]

- name: Check all nodes before making changes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  vars:
    replicad_package_state: latest
  tasks:
    - name: Update the package lists # noqa: command-instead-of-module (the apt module needs python3-apt)
      ansible.builtin.command: apt-get update --quiet --error-on=any
      register: replicad_apt_update
      until: replicad_apt_update is succeeded
      retries: 5
      changed_when: false
      when: replicad_deb_dir | length == 0 and not ansible_check_mode

    - name: Compare the installed, target and running versions
      replicad.cluster.installed:
        packages: "{{ _replicad_package_plan.packages }}"
        wanted: "{{ _replicad_package_plan.version }}"
        downgrade: "{{ replicad_downgrade }}"
      register: replicad_upgrade_before

    - name: Determine whether the node must be restarted
      ansible.builtin.set_fact:
        replicad_restart_needed: "{{ not replicad_upgrade_before.up_to_date }}"

    - name: Check that the cluster keeps a majority during restarts
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_restart

- name: Upgrade the nodes one at a time
  hosts: "{{ groups | replicad.cluster.rolling_order }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  vars:
    replicad_package_state: latest
    replicad_is_rolling: true
    replicad_remedy: To return to the old version, see "Downgrade" in docs/operate/upgrade.md.
  tasks:
    - name: Install the packages and diagnose any failure
      block:
        - name: Prepare for the restart
          ansible.builtin.import_role:
            name: replicad.cluster.replicad
            tasks_from: drain

        - name: Install the packages
          ansible.builtin.import_role:
            name: replicad.cluster.replicad
            tasks_from: upgrade
      rescue:
        - name: Explain the failure
          ansible.builtin.include_role:
            name: replicad.cluster.replicad
            tasks_from: fail

    - name: Renew the certificate if it is due
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tls
      vars:
        _replicad_tls_only_renews: true

    - name: Start the node, or restart it if it still runs the old version
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: start
      vars:
        replicad_restarts: "{{ replicad_upgrade_after.stale }}"

- name: Upgrade the gateways and the archivers
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_package_state: latest

- name: Finish the upgrade
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Revoke the TLS keys that are no longer in use
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tls_revoke

    - name: Save the policy
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: save_policy

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
