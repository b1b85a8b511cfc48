---
- name: Check that the cluster is deployed, and has a gateway
  ansible.builtin.assert:
    that:
      - (replicad_journal_fleet_dir ~ '/ca.crt') is exists
      - replicad_journal_url is match('https://[^/@]+/?$')
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }} has no gateway to send to. Add a host to the group gateways, and run replicad.cluster.deploy. For a
      gateway with your own certificate or behind a proxy, set replicad_journal_url to https://HOST:PORT, and replicad_journal_ca

- name: Create the host's token on the controller
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
  block:
    - name: Create the directory for the tokens
      ansible.builtin.file:
        path: "{{ replicad_journal_token_file | dirname }}"
        state: directory
        mode: "0700"
      run_once: true

    - name: Create the token
      ansible.builtin.copy:
        content: "rpcd_{{ lookup('ansible.builtin.password', '/dev/null', length=43, chars=['ascii_letters', 'digits']) }}\n"
        dest: "{{ replicad_journal_token_file }}"
        mode: "0600"
      when: replicad_journal_token_file is not exists
      no_log: true
