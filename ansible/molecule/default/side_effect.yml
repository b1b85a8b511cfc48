---
# Deploy again, this time with the README's inventory and commands. The lab directory stands in for the top of the clone,
# whose hosts.yml and fleet directory may belong to a real cluster.
- name: Follow the README
  hosts: localhost
  gather_facts: false
  vars:
    readme: "{{ lookup('ansible.builtin.file', lab_project ~ '/README.md').partition('\n## Deploy\n')[2] }}"
    readme_example: "{{ readme | regex_findall('(?s)```yaml\n(replicad:.*?)```') | first }}"
    # As the README suggests for a trial. tests/packaging/test_collection.py deploys it with an authority.
    readme_inventory: "{{ readme_example | regex_replace(' +replicad_timestamp_.*\n', '') }}"
    readme_deploy: "{{ readme | regex_findall('(?m)^ansible-playbook .*') | first }}"
    readme_post_and_list: "{{ readme | regex_findall('(?m)^replicad-cli post .*') | first }}"
    # A new terminal, without Molecule's settings.
    terminal:
      - env
      - --ignore-environment
      - --chdir={{ lab_dir }}
      - LANG=C.UTF-8
      - PATH={{ ansible_playbook_python | dirname }}:/usr/bin:/bin
      - ANSIBLE_PRIVATE_KEY_FILE={{ ansible_ssh_private_key_file }}
      - ANSIBLE_HOST_KEY_CHECKING=false
      - ANSIBLE_SSH_COMMON_ARGS=-o UserKnownHostsFile=/dev/null -o LogLevel=ERROR
      - sh
      - -ec
  tasks:
    - name: Copy the files that the commands use
      ansible.builtin.shell: |
        set -e
        cp "$top/ansible.cfg" "$top/deploy" .
        mkdir -p build
        ln -sf "$top/.config" .
        ln -sf "$top/build/deb" build
        cat >hosts.yml
      args:
        chdir: "{{ lab_dir }}"
        # The scenario's inventory overrides the addresses, and adds the gateway and the teams.
        stdin: "{{ readme_inventory ~ lookup('ansible.builtin.file', 'inventory/hosts.yml').removeprefix('---') }}"
      environment:
        top: "{{ lab_project }}"
      changed_when: true

    - name: Run the deploy playbook
      ansible.builtin.command:
        argv: "{{ terminal + [readme_deploy] }}"
      register: deployed
      changed_when: false

    - name: Check that it changed nothing and reported only the missing protection
      ansible.builtin.assert:
        that:
          - deployed.stdout | regex_findall('changed=([0-9]+) ') == ['0', '0', '0']
          - deployed.stdout is search('(?s)MISSING.*_archivers.*_timestamp_urls.*_retention.*_heartbeat_url')
          - deployed.stdout is search('The first certificate expires on [-0-9]+ .the CA')
          - deployed.stderr == ''
          - deployed.stdout is not search('warning', ignorecase=true)
        fail_msg: "{{ deployed.stdout ~ deployed.stderr }}"
        quiet: true

    - name: Post and list with the settings that it printed
      ansible.builtin.command:
        argv: "{{ terminal + [(deployed.stdout | regex_findall('export [A-Z_]+=.*') + [readme_post_and_list]) | join('\n')] }}"
      register: listed
      changed_when: true
      failed_when: listed.rc != 0 or listed.stdout is not search('hello, log$', multiline=true)
