---
- name: Check that the URLs are secret, and remove the rules
  hosts: watch
  gather_facts: false
  tasks:
    - name: Search the journal, the log, the units and the files that others can read
      ansible.builtin.shell: |
        set -e
        journalctl --output=export >/srv/visible
        systemctl show --all 'replicad*' >>/srv/visible
        replicad-cli list >>/srv/visible
        find /etc /run/systemd /var/log -type f -perm /044 -exec cat {} + >>/srv/visible
        ! grep --text "$SECRET" /srv/visible
      environment:
        SECRET: "{{ secret }}"
        AUTH_TOKEN: "{{ lab_token }}"
      changed_when: false

    - name: Deploy without rules
      ansible.builtin.include_tasks: tasks/deploy.yml
      vars:
        extra_vars: {replicad_rules: ""}
        expected_texts: ["Tokens revoked by this run: rules-runner"]

    - name: Check that the timer, its secrets and its consumer are gone, but not the alerts
      ansible.builtin.shell: |
        set -e
        test ! -e /etc/replicad-rules
        test -z "$(replicad-cli consumers)"
        case "$(replicad-cli alerts)" in *user.name=intruder*) ;; *) exit 1 ;; esac
        ! systemctl is-enabled replicad-rules.timer
      environment:
        AUTH_TOKEN: "{{ lab_token }}"
      changed_when: false
