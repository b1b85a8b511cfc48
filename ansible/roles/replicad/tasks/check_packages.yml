---
- name: Check the operating system and the packages
  ansible.builtin.fail:
    msg: "Cannot install replicad on {{ inventory_hostname }}: {{ replicad_plan.problem }}"
  when: replicad_plan.problem != ''
