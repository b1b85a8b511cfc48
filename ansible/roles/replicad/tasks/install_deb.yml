---
- name: Check that the packages can be installed
  ansible.builtin.import_tasks: check_packages.yml

- name: Report that the installed version is kept
  ansible.builtin.debug:
    msg: >-
      replicad {{ _replicad_package_plan.installed }} stays installed although replicad_deb_dir contains
      {{ _replicad_package_plan.version }}. To change the version, run
      replicad.cluster.{{ 'auditors -e replicad_package_state=latest' if 'replicad_auditors' in group_names else 'upgrade' }}
  when: _replicad_package_plan.files == []

- name: Install the files
  when: _replicad_package_plan.files != []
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
      loop: "{{ _replicad_package_plan.files }}"
      loop_control:
        loop_var: replicad_deb_file
        label: "{{ replicad_deb_file | basename }}"

    - name: Install all files in one transaction
      replicad.cluster.packages:
        names: "{{ _replicad_package_plan.files | map('basename') | map('regex_replace', '^', '/var/cache/replicad-deb/') }}"
        state: latest
        downgrade: "{{ replicad_downgrade }}"

    - name: Remove the copied files
      ansible.builtin.file:
        path: /var/cache/replicad-deb
        state: absent

    - name: Read the installed versions
      ansible.builtin.include_tasks: inspect.yml
