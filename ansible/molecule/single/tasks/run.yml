---
# Run `commands` in a new terminal, without Molecule's settings. The lab directory stands in for the top of the clone,
# and its `env` file contains the client settings. With `eventually`, the commands are repeated until they succeed.
- name: Run {{ commands.splitlines() | first }}
  ansible.builtin.command:
    argv:
      - env
      - --ignore-environment
      - --chdir={{ lab_dir }}
      - LANG=C.UTF-8
      - PATH={{ lab_dir }}/venv/bin:{{ ansible_playbook_python | dirname }}:/usr/bin:/bin
      - ANSIBLE_PRIVATE_KEY_FILE={{ ansible_ssh_private_key_file }}
      - ANSIBLE_HOST_KEY_CHECKING=false
      - ANSIBLE_SSH_COMMON_ARGS=-o UserKnownHostsFile=/dev/null -o LogLevel=ERROR
      - bash
      - -euo
      - pipefail
      - -c
      - . ./env; {{ commands }}
    expand_argument_vars: false
  register: ran
  until: ran is succeeded
  retries: "{{ 45 if eventually | default(false) else 0 }}"
  delay: 2
  changed_when: true
