---
- name: Check that the packages can be installed
  ansible.builtin.import_tasks: check_packages.yml

# This directory does not exist on Debian 11.
- name: Create apt's key directory
  ansible.builtin.file:
    path: /etc/apt/keyrings
    state: directory
    mode: "0755"
  when: replicad_apt_key | length > 0

- name: Install the repository's key
  ansible.builtin.copy:
    src: "{{ replicad_apt_key }}"
    dest: /etc/apt/keyrings/replicad.asc
    owner: root
    group: root
    mode: "0644"
  when:
    - replicad_apt_uri | length > 0
    - replicad_apt_key | length > 0

- name: Add the repository
  ansible.builtin.template:
    src: replicad.sources.j2
    dest: /etc/apt/sources.list.d/replicad.sources
    owner: root
    group: root
    mode: "0644"
  when: replicad_apt_uri | length > 0

- name: Install the packages
  when: _replicad_package_plan.names != []
  block:
    - name: Install the packages with apt
      replicad.cluster.packages:
        names: "{{ _replicad_package_plan.names }}"
        state: latest
        downgrade: "{{ replicad_downgrade }}"
        remedy: >-
          {{ 'Check the repository in replicad_apt_uri' if replicad_apt_uri else
             'Build the packages with `make deb` and set replicad_deb_dir to build/deb, or set replicad_apt_uri to a repository' }}

    - name: Read the installed versions
      ansible.builtin.include_tasks: inspect.yml
