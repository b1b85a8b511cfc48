---
# Host settings shared by all scenarios. Each scenario's inventory sets lab_number and, for each host, lab_release and
# an ansible_host within 198.18.<lab_number>.0/24.
all:
  vars:
    lab_project: "{{ lookup('ansible.builtin.env', 'MOLECULE_PROJECT_DIRECTORY') }}"
    lab_dir: "{{ lab_project }}/build/molecule/{{ lookup('ansible.builtin.env', 'MOLECULE_SCENARIO_NAME') }}"
    # The program that boots and stops the hosts.
    lab_ctl: ["{{ ansible_playbook_python }}", -m, tests.packaging.labctl]
    lab_specification: {address: "{{ ansible_host }}", release: "{{ lab_release }}"}
    # The host for shared/tasks/power_off.yml, boot.yml and reboot.yml.
    lab_host: "{{ inventory_hostname }}"
    ansible_user: root
    ansible_ssh_private_key_file: "{{ lab_dir }}/id"
    replicad_fleet_dir: "{{ lab_dir }}/fleet"
    replicad_deb_dir: "{{ lab_project }}/build/deb"
    lab_token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
    # The source tree of the previous release, from upgrade/create.yml.
    lab_previous: "{{ lab_dir }}/previous"
    # Inventory sources that take their groups from the scenario's fleets/<fleet>.yml.
    fleet_file: "{{ lookup('ansible.builtin.env', 'MOLECULE_SCENARIO_DIRECTORY') }}/fleets/{{ fleet }}.yml"
    fleet_inventories: "{{ ansible_inventory_sources | reject('search', '/fleets/') + [fleet_file] }}"
    # For shared/tasks/repository.yml.
    lab_repository_dir: "{{ lab_dir }}/apt"
    lab_repository_uri: http://198.18.{{ lab_number }}.1:8000/
    lab_repository_program: "{{ ansible_playbook_python | realpath }}"
    lab_repository_pid_file: "{{ lab_dir }}/apt.pid"
    # Python with replicad installed.
    lab_python: "{{ ansible_playbook_python }}"
    # The client that posts during a scenario (shared/tasks/load_start.yml).
    load_dir: "{{ lab_dir }}/load"
    load_program: ["{{ lab_python }}", -m, tests.packaging.loader]
    load_hosts: "{{ groups['replicad'] }}"
    load_addresses: "{{ load_hosts | map('extract', hostvars, 'ansible_host') | product([50052]) | map('join', ':') }}"
    load_arguments:
      - --addresses={{ load_addresses | join(',') }}
      - --ca={{ replicad_fleet_dir }}/ca.crt
      - --token-file={{ replicad_fleet_dir }}/operator.token
      - --directory={{ load_dir }}
