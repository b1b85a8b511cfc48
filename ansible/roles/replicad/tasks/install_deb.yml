---
- name: Report that the installed version stays
  ansible.builtin.debug:
    msg: >-
      replicad {{ replicad_installed_version }} stays installed although replicad_deb_dir contains
      {{ replicad_debs.version }}. Run replicad.cluster.upgrade to change the version
  when:
    - replicad_missing_packages == []
    - replicad_package_state == 'present'

- name: Install the files
  when: replicad_missing_packages != [] or replicad_package_state == 'latest'
  vars:
    replicad_deb_copies: "{{ replicad_debs.files | map('basename') | map('regex_replace', '^', '/var/cache/replicad-deb/') }}"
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
      loop: "{{ replicad_debs.files }}"
      loop_control:
        loop_var: replicad_deb_file
        label: "{{ replicad_deb_file | basename }}"

    - name: Check whether dependencies must be downloaded # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: "{{ ['apt-get', 'install', '-qq', '--allow-downgrades', '--print-uris'] + replicad_deb_copies }}"
      register: replicad_deb_downloads
      changed_when: false
      failed_when: false

    # If this fails, the installation below names the missing dependencies.
    - name: Update the package lists
      ansible.builtin.apt:
        update_cache: true
        update_cache_retries: 2
      changed_when: false
      failed_when: false
      when:
        - not ansible_check_mode
        - replicad_deb_downloads.rc != 0 or replicad_deb_downloads.stdout_lines | select('match', "'(?!file:)") != []

    # The apt module installs one file at a time, but each package requires the same version of the others.
    - name: Install all files in one step # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: >-
          {{ ['apt-get', 'install', '--yes', '--quiet', '--option=Dpkg::Options::=--force-confold',
              '--option=DPkg::Lock::Timeout=60'] + (['--allow-downgrades'] if replicad_downgrade | bool else [])
             + replicad_deb_copies }}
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

    - name: Read the installed versions
      ansible.builtin.include_tasks: inspect.yml
