---
# Run deploy with --check --diff on the scenario's hosts.
- name: Run deploy with --check --diff
  ansible.builtin.command:
    argv:
      - ansible-playbook
      - --check
      - --diff
      - --inventory={{ lab_project }}/ansible/molecule/shared/inventory/
      - --inventory={{ lookup('ansible.builtin.env', 'MOLECULE_SCENARIO_DIRECTORY') }}/inventory/
      - "{{ lab_project }}/deploy"
  changed_when: false
  register: deploy_check
