---
- name: Check the operating system and the packages
  ansible.builtin.fail:
    msg: "Cannot install replicad on {{ inventory_hostname }}: {{ _replicad_package_plan.problem }}"
  when: _replicad_package_plan.problem != ''
