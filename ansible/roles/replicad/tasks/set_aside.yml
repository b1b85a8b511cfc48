---
# Stop the node, and move its data to a subdirectory, where `replicad-cli status` reports them
# after an erasure. The data directory itself may be a mount point.
- name: Stop and disable the node
  ansible.builtin.systemd_service:
    name: replicad.service
    state: stopped
    enabled: false
  when: replicad_host.has_unit

- name: Inspect the stopped node
  ansible.builtin.import_tasks: inspect.yml

- name: Move the old data aside
  ansible.builtin.command:
    argv:
      - sh
      - -ec
      - |
        aside="$0/log.db.replaced-$(date -u +%Y%m%dT%H%M%SZ)"
        mkdir -p "$aside"
        find "$0/" -mindepth 1 -maxdepth 1 ! -name 'log.db.replaced-*' ! -name lost+found -exec mv -t "$aside" {} +
        sync "$0"
        # A node that has started with a new disk leaves nothing worth keeping.
        if [ -z "$1$(find "$aside" -type f | grep -Ev "Z/(log[.]db(-wal|-shm)?|lock|known-keys|index/.*)$")" ]; then
          rm -r "$aside"
        else
          echo "$aside"
        fi
      - "{{ replicad_data_dir }}"
      - "{{ replicad_host.log_id }}"
  register: _replicad_aside
  changed_when: true
  when: replicad_host.has_log

- name: Remember where the old data is
  ansible.builtin.set_fact:
    _replicad_warnings: >-
      {{ _replicad_warnings | default([])
         + ['The old log of %s is in %s. Delete it once you no longer need it' | format(inventory_hostname, _replicad_aside.stdout)] }}
  when: replicad_host.has_log and _replicad_aside.stdout != ''
