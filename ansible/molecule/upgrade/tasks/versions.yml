---
# Check that the release in versions_expected is both installed and running on this host. The value "faulty" means that
# the new release is installed but the old one ran last.
- name: Read the installed versions
  ansible.builtin.command:
    argv: [dpkg-query, --show, '--showformat=${Version}\n', replicad, replicad-cli]
  changed_when: false
  register: versions_installed

- name: Read the versions of the started processes, newest first
  ansible.builtin.command:
    argv: [journalctl, --unit=replicad, EVENT=starting, --reverse, --output=cat, --output-fields=VERSION]
  changed_when: false
  register: versions_started

- name: Check the versions
  ansible.builtin.assert:
    that:
      - versions_installed.stdout_lines | unique == [versions[versions_expected_here[0]]]
      - versions_started.stdout_lines[0] == versions[versions_expected_here[1]] | split('-') | first
    quiet: true
  vars:
    versions_expected_here: >-
      {{ {'old': ['old', 'old'], 'new': ['new', 'new'], 'faulty': ['new', 'old']}[versions_expected[inventory_hostname]] }}

- name: Check that the node was restarted once for the new release
  ansible.builtin.assert:
    that: versions_started.stdout_lines | select('eq', versions.new | split('-') | first) | length == 1
    quiet: true
  when: versions_expected[inventory_hostname] == 'new'
