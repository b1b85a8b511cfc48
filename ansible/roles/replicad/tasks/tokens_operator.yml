---
- name: Create the operator's token on the controller
  ansible.builtin.copy:
    content: "rpcd_{{ lookup('ansible.builtin.password', '/dev/null', length=43, chars=['ascii_letters', 'digits']) }}\n"
    dest: "{{ replicad_operator_token_file }}"
    mode: "0600"
    force: false
  delegate_to: localhost
  become: false
  run_once: true
  no_log: true
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
  register: replicad_operator_token_result
