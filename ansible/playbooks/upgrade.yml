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
        packages: "{{ replicad_plan.packages }}"
        wanted: "{{ replicad_plan.version }}"
        downgrade: "{{ replicad_downgrade }}"
      register: replicad_upgrade_before

    - name: Check that the target version accepts the configuration
      ansible.builtin.assert:
        that: replicad_upgrade_before.wanted is not match('0[.]6[.]') or replicad_new_settings == []
        quiet: true
        fail_msg: >-
          Nothing was changed: release 0.6 does not start with {{ replicad_new_settings | join(', ') }} in its
          configuration. See "Downgrade" in docs/operate/upgrade.md
      vars:
        replicad_new_settings: >-
          {{ replicad_host.config | regex_findall('(?m)^(?:timestamps|erasure_keys)(?=:)|scrub_rate: auto') }}
      when: replicad_downgrade | bool

    - name: Determine whether the node must be restarted
      ansible.builtin.set_fact:
        replicad_restart_needed: "{{ not replicad_upgrade_before.up_to_date }}"

    - name: Check the erasure orders of release 0.6
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: old_orders_check
      when: replicad_has_order_files or replicad_old_orders != ''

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

- name: Show the running versions
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Read the cluster status
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: status

    - name: Show the version of each node
      ansible.builtin.debug:
        msg: "{{ replicad_status.nodes | items2dict('node', 'version') }}"
      run_once: true

- name: Sign the erasure orders of release 0.6
  hosts: "{{ ['replicad', 'replicad_archivers'] | select('in', groups) }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Sign and submit the orders, then remove the old files
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: old_orders
      when:
        - not ansible_check_mode and replicad_has_order_files
        - ansible_play_hosts[0] in groups['replicad'] # the status and the submission need a node
