---
# Set _replicad_archive on an archiver host, for _replicad_archives.
- name: Inspect the archive
  when: "'error' not in replicad_host and inventory_hostname not in _replicad_ignored_archives"
  block:
    - name: Install the packages on a blank host
      ansible.builtin.include_tasks: install.yml
      when: "'replicad-archive' in _replicad_package_plan.missing"

    - name: Find the end of the archive
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_archive
        tasks_from: read
      vars:
        _replicad_archive_action: inspect
  rescue:
    - name: Remember the problem
      ansible.builtin.set_fact:
        _replicad_archive: {problem: "{{ ansible_failed_result.msg | default('see above') }}"}
