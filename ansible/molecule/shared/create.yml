---
- name: Create the hosts; the default scenario takes four to six minutes in all
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Check that the packages exist
      ansible.builtin.assert:
        that: lookup('ansible.builtin.fileglob', lab_project ~ '/build/deb/*.deb', wantlist=true) | length > 0
        fail_msg: The packages are missing. Run make molecule and then molecule test, both from the top of the clone.
        quiet: true

    - name: Boot the hosts
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['create', lab_dir] }}"
        chdir: "{{ lab_project }}"
        stdin: "{{ {'number': lab_number, 'hosts': dict(groups['all'] | zip(create_hosts))} | to_json }}"
      vars:
        create_hosts: "{{ groups['all'] | map('extract', hostvars, 'lab_specification') }}"
      changed_when: true
