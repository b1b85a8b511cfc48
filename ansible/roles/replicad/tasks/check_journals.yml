---
# A running uploader may still be failing, so only a test line shows that it works. It is a mark, so that a host is
# monitored from the moment that it passes.
- name: Remember that no node can check the journals
  ansible.builtin.set_fact:
    _replicad_warnings: "{{ _replicad_warnings | default([]) + [_replicad_unchecked] }}"
  vars:
    _replicad_unchecked: >-
      Whether the journals arrive was not checked, because this run includes no node. Run it again with
      --limit {{ (groups['_replicad_senders'] + ['replicad']) | join(',') }}
  when: _replicad_checker == ''

- name: Check the journals from a node
  when: _replicad_checker != ''
  block:
    - name: Read the size of the log
      replicad.cluster.cluster_info:
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
      register: _replicad_probe_status
      when: inventory_hostname == _replicad_checker

    - name: Choose a word for the test line
      ansible.builtin.set_fact:
        _replicad_probe: probe{{ (2**63) | random }}
      run_once: true

    # As in the uploader's drop-in, use a priority that journald stores.
    - name: Write the test line # noqa: risky-shell-pipe
      ansible.builtin.shell: |
        level=$(systemd-analyze cat-config systemd/journald.conf | grep -oP '^MaxLevelStore=\K(warning|err|crit|[2-4])' | tail -n 1)
        systemd-cat --identifier=replicad-mark --priority="${level:-notice}" echo upload test {{ _replicad_probe }}
      changed_when: false
      failed_when: false # the next task reports the host
      ignore_unreachable: true
      when: "'_replicad_senders' in group_names"

    - name: Wait until the lines are in the log
      replicad.cluster.check_journals:
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        authors: "{{ dict(groups['_replicad_senders'] | zip(groups['_replicad_senders'] | map('replicad.cluster.journal_name'))) }}"
        word: "{{ _replicad_probe }}"
        offset: "{{ _replicad_probe_status.master.commit_size | default(0) }}"
      register: _replicad_arrivals
      failed_when: false
      when: inventory_hostname == _replicad_checker

    - name: Remember the journals that have not arrived
      ansible.builtin.set_fact:
        _replicad_warnings: >-
          {{ _replicad_warnings | default([]) + ([_replicad_behind] if _replicad_arrivals.behind | default([]) else []) }}
        _replicad_failures: >-
          {{ _replicad_failures | default([])
             + (['The journals could not be checked: ' ~ _replicad_arrivals.msg] if 'silent' not in _replicad_arrivals
                else [_replicad_silent] if _replicad_arrivals.silent else []) }}
      vars:
        _replicad_behind: >-
          Lines from {{ _replicad_arrivals.behind | default([]) | join(', ') }} are arriving, but the upload has not caught
          up with the test line yet
        _replicad_silent: >-
          No journal arrives from {{ _replicad_arrivals.silent | default([]) | join(', ') }}, although the gateway accepts
          the token. Check journalctl -u systemd-journal-upload there, and journalctl -u replicad-gateway
      when: inventory_hostname == _replicad_checker
