---
# Write 300 equal entries with the text `words` to the host's journal.
- name: Write entries {{ words }}
  ansible.builtin.command:
    argv: [systemd-cat, --identifier=judge]
    stdin: "{{ ([words] * 300) | join('\n') }}"
  changed_when: true
