---
# Write 300 identical entries with the message `words` to the host's journal.
- name: Write entries {{ words }}
  ansible.builtin.command:
    argv: [systemd-cat, --identifier=judge]
    stdin: "{{ ([words] * 300) | join('\n') }}"
  changed_when: true
