---
- name: Install the packages
  ansible.builtin.include_tasks: install.yml

- name: Create the signing key
  ansible.builtin.include_tasks: keys.yml

- name: Find the source addresses of calls to the other nodes
  ansible.builtin.include_tasks: source_addresses.yml

- name: Mark the host as part of this run
  ansible.builtin.set_fact:
    replicad_in_this_run: true
