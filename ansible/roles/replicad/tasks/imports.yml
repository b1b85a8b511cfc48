---
# Make the host's scheduled imports match replicad_imports. A failing import is left to summary.yml.
- name: Set up or remove the imports
  vars:
    _replicad_entries: "{{ groups | replicad.cluster.host_imports(hostvars, inventory_hostname, replicad_fleet_dir) }}"
    _replicad_ready_entries: "{{ _replicad_entries | selectattr('token_file', 'exists') }}"
    _replicad_waiting_names: "{{ _replicad_entries | rejectattr('token_file', 'exists') | map(attribute='name') }}"
  block:
    - name: Install the packages for the imports
      when: _replicad_ready_entries != []
      block:
        - name: Inspect the host
          ansible.builtin.include_tasks: inspect.yml

        - name: Install replicad-cli, and boto3 for a bucket
          ansible.builtin.include_tasks: install.yml
          vars:
            replicad_implied_groups: >-
              {{ ['replicad_bucket_imports' if _replicad_ready_entries | selectattr('is_bucket') else 'replicad_directory_imports'] }}

        - name: Install D-Bus for replicad-import, and the public CAs
          ansible.builtin.include_tasks: install_system.yml
          vars:
            replicad_system_packages: >-
              {{ ['dbus'] + (['ca-certificates'] if _replicad_ready_entries | selectattr('needs_public_cas') else []) }}

    - name: Set up, check or remove the imports
      replicad.cluster.imports:
        entries: >-
          {%- set entries = [] -%}
          {%- for entry in _replicad_ready_entries -%}
          {%-   set token = lookup('ansible.builtin.file', entry.token_file) | trim -%}
          {%-   set _ = entries.append({'name': entry.name, 'groups': entry.groups,
                                        'settings': entry.settings ~ 'AUTH_TOKEN=' ~ token ~ _replicad_newline}) -%}
          {%- endfor -%}
          {{ entries }}
        remove: "{{ replicad_preflight.imports[inventory_hostname] | difference(_replicad_entries | map(attribute='name')) }}"
        ca: "{{ _replicad_ca }}"
        check: "{{ _replicad_checks_imports | default(false) }}"
      vars:
        _replicad_newline: "\n"
      register: _replicad_imported

    - name: Remember the failing imports
      ansible.builtin.set_fact:
        _replicad_failures: >-
          {%- set failures = [] -%}
          {%- for name, error in _replicad_imported.failures.items() -%}
          {%-   set _ = failures.append('The import %s on %s does not work: %s' | format(name, inventory_hostname, error)) -%}
          {%- endfor -%}
          {{ _replicad_failures | default([]) + failures }}
      when: _replicad_imported.failures != {}

    - name: Remember the imports without files
      ansible.builtin.set_fact:
        _replicad_warnings: >-
          {{ _replicad_warnings | default([]) + _replicad_imported.empty
             | map('regex_replace', '^', 'This import has found no files yet, so check its from key: ') | list }}
      when: _replicad_imported.empty != []

    - name: Report the imports that have no token yet
      ansible.builtin.debug:
        msg: >-
          {{ 'would set up' if ansible_check_mode else 'WARNING: run replicad.cluster.deploy to set up' }} these imports:
          {{ _replicad_waiting_names | join(', ') }}
      changed_when: ansible_check_mode
      when: _replicad_waiting_names != []
