---
# Stop all nodes, starting with the master, and remove the packages. Logs, keys and configuration files remain on the
# hosts unless replicad_decommission_purge is set. If a run fails, run it again.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: decommission
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_journals]
    _replicad_checks_only: true

- name: Confirm
  hosts: >-
    {{ ['replicad_master', 'replicad_workers', 'replicad_gateways', 'replicad_archivers', 'replicad_journals']
       | select('in', groups) or '!all' }}
  any_errors_fatal: true
  gather_facts: false
  vars_prompt:
    - name: replicad_decommission_confirm
      prompt: This stops every node of the cluster and removes its packages. Type the cluster's name to confirm
      private: false
  tasks:
    - name: Check the confirmation
      ansible.builtin.assert:
        that: replicad_decommission_confirm == replicad_decommission_cluster
        quiet: true
        fail_msg: >-
          Nothing was changed: the confirmation is {{ replicad_decommission_confirm | default('empty', true) }}, not
          the cluster's name. Run again with -e replicad_decommission_confirm={{ replicad_decommission_cluster }}
      vars:
        # A journal host does not see the variables of the replicad group.
        replicad_decommission_cluster: "{{ hostvars[groups['replicad'] | first].replicad_cluster | default('replicad') }}"

- name: Update the fleet directory
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: decommission
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_journals]

- name: Stop the journal uploaders
  hosts: "{{ 'replicad_journals' if 'replicad_journals' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - &skip_unreachable
      name: Leave an unreachable host to the summary
      ansible.builtin.meta: end_host
      when: "'error' in replicad_host"

    - name: Remove the uploader's settings from this host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_journal
        tasks_from: decommission

- name: Remove the imports
  hosts: "{{ '_replicad_importers' if '_replicad_importers' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - *skip_unreachable

    - name: Remove the imports from this host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: imports_off

- name: Remove the nodes
  hosts: "{{ ['replicad_master', 'replicad_workers', 'replicad_gateways', 'replicad_archivers'] | select('in', groups) or '!all' }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - *skip_unreachable

    - name: Remove the archiver from this host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_archive
        tasks_from: decommission
      when: "'replicad_archivers' in group_names"

    - name: Remove the node from this host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: decommission
      when: "'replicad' in group_names"

    - name: Remove the gateway from this host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_gateway
        tasks_from: decommission
      when: "'replicad_gateways' in group_names"

- name: Record that the log is gone
  hosts: replicad
  gather_facts: false
  tasks:
    # Without a purge, or with --limit, the log still exists and deploy must find it again.
    - name: Let the next deployment start a new log
      replicad.cluster.fleet_cluster:
        directory: "{{ replicad_decommission_fleet }}"
        log_id: ""
      run_once: true
      vars:
        replicad_decommission_fleet: "{{ replicad_fleet_dir | default(inventory_dir ~ '/fleet') }}"
        replicad_decommission_nodes: >-
          {{ groups | replicad.cluster.peers(hostvars, replicad_decommission_fleet)
             | selectattr('host', 'in', ansible_play_hosts) | map(attribute='name') }}
      when:
        - replicad_decommission_purge | default('') != ''
        - replicad_decommission_fleet | replicad.cluster.current_nodes is subset(replicad_decommission_nodes)

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
  vars:
    _replicad_is_gone: true
    _replicad_unreachable: >-
      {{ ansible_play_hosts_all | map('extract', hostvars) | selectattr('replicad_host.error', 'defined')
         | map(attribute='inventory_hostname') | join(',') }}
    _replicad_is_whole: "{{ groups['replicad'] is subset(ansible_play_hosts_all) }}"
    _replicad_next_steps:
      - >-
        {{ 'These hosts were unreachable, so their services still run and keep their tokens. When they are back, run this'
           ~ ' playbook with --limit ' ~ _replicad_unreachable if _replicad_unreachable else '' }}
      - >-
        {{ 'Run systemctl disable --now replicad-checkpoint.timer on ' ~ _replicad_auditor_hosts | join(', ')
           if _replicad_auditor_hosts and _replicad_is_whole else '' }}
      - >-
        {{ 'Remove the jobs for this cluster from prometheus.yml on ' ~ groups['replicad_scrapers'] | join(', ')
           if groups['replicad_scrapers'] | default([]) and _replicad_is_whole else '' }}
