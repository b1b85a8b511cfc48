---
- name: Find the package files
  ansible.builtin.set_fact:
    replicad_deb_files: "{{ replicad_packages | replicad.cluster.debs(replicad_deb_dir) }}"

- name: Check that the directory has each package once
  ansible.builtin.assert:
    that: replicad_deb_files | map('length') | unique | list == [1]
    quiet: true
    fail_msg: >-
      replicad_deb_dir, {{ replicad_deb_dir }} on the controller, must contain one .deb file for each of
      {{ replicad_packages | join(', ') }}. It contains
      {{ replicad_deb_files | flatten | map('basename') | join(', ') | default('none', true) }}

- name: Store the version of the files
  ansible.builtin.set_fact:
    replicad_deb_version: "{{ (replicad_deb_files[0][0] | basename).split('_')[1] }}"

- name: Report that the installed version stays
  ansible.builtin.debug:
    msg: >-
      replicad {{ replicad_installed_version }} stays installed although replicad_deb_dir contains
      {{ replicad_deb_version }}. Run replicad.cluster.upgrade to change the version
  when:
    - replicad_missing_packages == []
    - replicad_package_state == 'present'
    - replicad_installed_version != replicad_deb_version

- name: Install the files
  when: >-
    replicad_missing_packages != []
    or (replicad_package_state == 'latest' and replicad_installed_version != replicad_deb_version)
  block:
    - name: Create a directory for the files
      ansible.builtin.file:
        path: /var/cache/replicad-deb
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: Copy the files
      ansible.builtin.copy:
        src: "{{ replicad_deb_file }}"
        dest: /var/cache/replicad-deb/
        owner: root
        group: root
        mode: "0644"
      loop: "{{ replicad_deb_files | flatten }}"
      loop_control:
        loop_var: replicad_deb_file
        label: "{{ replicad_deb_file | basename }}"

    - name: Update the package lists
      ansible.builtin.apt:
        update_cache: true
        cache_valid_time: 3600
      changed_when: false
      when: not ansible_check_mode

    # The apt module installs one file at a time, but each package requires the same version of the others.
    - name: Install all files in one step # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: >-
          {{ ['apt-get', 'install', '--yes', '--quiet', '--option=Dpkg::Options::=--force-confold',
              '--option=DPkg::Lock::Timeout=60'] + (['--allow-downgrades'] if replicad_downgrade | bool else [])
             + (replicad_deb_files | flatten | map('basename') | map('regex_replace', '^', '/var/cache/replicad-deb/')) }}
      environment:
        DEBIAN_FRONTEND: noninteractive
        LC_ALL: C.UTF-8
      register: replicad_deb_install
      # apt's lock timeout does not cover the lock of its download directory, which unattended-upgrades may hold.
      until: replicad_deb_install is succeeded or 'Could not get lock' not in replicad_deb_install.stderr
      retries: 60
      delay: 1
      changed_when: true

    - name: Remove the copied files
      ansible.builtin.file:
        path: /var/cache/replicad-deb
        state: absent
