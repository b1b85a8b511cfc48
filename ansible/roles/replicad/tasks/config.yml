---
- name: Report the configuration in check mode
  ansible.builtin.include_tasks: check_mode_new_host.yml
  vars:
    replicad_check_mode_message: >-
      would write {{ replicad_config_file }} with the nodes {{ replicad_peers | map(attribute='name') | join(', ') }}
  when: replicad_lacks_packages or (ansible_check_mode and replicad_peers_unknown != [])

- name: Write the configuration
  when: not (replicad_lacks_packages or (ansible_check_mode and replicad_peers_unknown != []))
  block:
    - name: Check that all public keys are known
      ansible.builtin.assert:
        that: replicad_peers_unknown == []
        quiet: true
        fail_msg: >-
          {{ replicad_fleet_dir }}/nodes has no public key of {{ replicad_peers_unknown | join(', ') }}, and every
          configuration needs it. Run replicad.cluster.deploy without --limit first

    - name: Prepare the data directory
      ansible.builtin.include_tasks: data_dir.yml

    - name: Write the configuration after the daemon has checked it
      ansible.builtin.template:
        src: replicad.yaml.j2
        dest: "{{ replicad_config_file }}"
        owner: root
        group: root
        mode: "0644"
        validate: replicad --config %s --check-config
