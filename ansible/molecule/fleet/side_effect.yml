---
- name: Recover from a lost fleet directory
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Set the directory aside
      ansible.builtin.shell: |
        set -e
        cd {{ lab_dir | quote }}
        mv fleet former
      delegate_to: localhost
      changed_when: true

    - name: Deploy without a directory
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        rejection: replicad_new_fleet=true

    - name: Give production new secrets
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        extra_vars:
          replicad_new_fleet: true
          replicad_new_id_key: true

    - name: Check that the former token is revoked
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.{{ item }}:50052"]
        token: "{{ lookup('ansible.builtin.file', lab_dir ~ '/former/operator.token') }}"
        success_codes: [4]
      loop: [11, 12, 13]

    - name: Check that staging's token does not work in production
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.11:50052"]
        token: "{{ lookup('ansible.builtin.file', lab_dir ~ '/staging/operator.token') }}"
        success_codes: [4]

    - name: Upgrade production
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: upgrade

    - name: Verify the log, which needs the former public key
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: backup
        extra_vars:
          replicad_backup_dir: "{{ lab_dir }}/backups"

- name: Keep two clusters with the same name apart
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Run staging's inventory with production's directory
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: "{{ item }}"
        fleet: staging
        rejection: The cluster on test-1
      loop: [deploy, tokens, decommission]

    - name: Purge staging
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: decommission
        fleet: staging
        extra_vars:
          replicad_fleet_dir: "{{ lab_dir }}/staging"
          replicad_decommission_confirm: replicad
          replicad_decommission_purge: replicad

    - name: Deploy an empty host with production's directory
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: staging
        extra_vars:
          replicad_new_log: true
        rejection: belongs to the cluster on 198.18.34.11

- name: Start a new log on a hardened host without internet access
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Harden the host, and remove its default route
      ansible.builtin.shell: |
        set -e
        useradd --create-home --groups sudo ops
        usermod --password "$(openssl passwd -6 only-for-this-test)" ops
        cp -r ~/.ssh /home/ops
        chown -R ops /home/ops
        echo 'Defaults umask=0077' >/etc/sudoers.d/umask
        mount -o remount,noexec /tmp
        ip route del default
        touch -c -d '2 days ago' /var/lib/apt/lists /var/lib/apt/periodic/update-success-stamp
      delegate_to: test-1
      changed_when: true

    - name: Use a data directory that the sandbox hides
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened
        extra_vars:
          replicad_data_dir: /home/ops/log
        rejection: replicad_data_dir is under /home

    - name: Interrupt the deployment before the node starts
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened
        playbook_killed_at: and wait until it is in sync

    - name: Interrupt it after the log has started
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened
        playbook_killed_at: Record the ID of the new log

    - name: Finish the deployment
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened

    - name: Deploy again
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened
        is_repeat: true

- name: Use a fleet directory that is encrypted with Ansible Vault
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Encrypt the secrets
      ansible.builtin.shell: |
        set -e
        cd {{ lab_dir | quote }}
        echo only-for-this-test >password
        ansible-vault encrypt --vault-password-file=password staging/*.key staging/operator.token
      delegate_to: localhost
      changed_when: true

    - name: Deploy without the password
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened
        rejection: pass --ask-vault-pass

    - name: Renew the certificate
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: rotate_certs
        fleet: hardened
        options: ["--vault-password-file={{ lab_dir }}/password"]

    - name: Create a new CA
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: rotate_certs
        fleet: hardened
        options: ["--vault-password-file={{ lab_dir }}/password"]
        extra_vars:
          replicad_pki_ca_stage: trust

    - name: Encrypt its key, and copy the directory
      ansible.builtin.shell: |
        set -e
        cd {{ lab_dir | quote }}
        ansible-vault encrypt --vault-password-file=password staging/ca-next.key
        cp -a staging staging-copy
      delegate_to: localhost
      changed_when: true

    - name: Finish the CA rotation
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: rotate_certs
        fleet: hardened
        options: ["--vault-password-file={{ lab_dir }}/password"]
        extra_vars:
          replicad_pki_ca_stage: "{{ item }}"
      loop: [issue, drop]

    - name: Deploy with the copy
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: hardened
        options: ["--vault-password-file={{ lab_dir }}/password"]
        extra_vars:
          replicad_fleet_dir: "{{ lab_dir }}/staging-copy"
        rejection: would reinstate a CA that was removed

- name: Deploy while the data disks are unmounted
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Add a token
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        extra_vars:
          replicad_tokens: ["{{ shop }}"]

    - name: Unmount the disks
      ansible.builtin.shell: |
        set -e
        systemctl stop replicad
        umount /srv/log
      delegate_to: "{{ item }}"
      loop: "{{ groups['production'] }}"
      changed_when: true

    - name: Deploy
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        rejection: Check that the data disks are mounted

    - name: Revoke the token while all nodes are stopped
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens

    - name: Mount the disks
      ansible.builtin.shell: |
        set -e
        test ! -e /srv/log/audit
        mount --bind /srv/disk /srv/log
        systemctl start replicad
      delegate_to: "{{ item }}"
      loop: "{{ groups['production'] }}"
      changed_when: true

    - name: Check that the record is still there
      replicad.cluster.cli:
        arguments: [list, --timeout, 60s, evidence]
        addresses: ["198.18.34.11:50052"]
        token: "{{ operator_token }}"
      register: listed
      failed_when: listed.objects | length != 1

- name: Use a stale inventory
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: List the revoked token
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        extra_vars:
          replicad_tokens: ["{{ shop }}"]
        rejection: replicad_reinstate=shop

    - name: Pass it to the role in a custom playbook
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: "{{ playbook_dir }}/own_playbook.yml"
        rejection: replicad_reinstate=shop

    - name: Select no node for a revocation
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        options: [--limit=test-1]
        rejection: "log-1: not included in this run"

    - name: Check that it is still revoked
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.{{ item }}:50052"]
        token: "{{ shop.token }}"
        success_codes: [4]
      loop: [11, 12, 13]

    - name: Reinstate it
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        extra_vars:
          replicad_tokens: ["{{ shop }}"]
          replicad_reinstate: shop

    - name: Check that it works
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.11:50052"]
        token: "{{ shop.token }}"

- name: Rotate the operator token while a host is down
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Copy the directory for a colleague, and delete the token
      ansible.builtin.shell: |
        set -e
        cd {{ lab_dir | quote }}
        cp -a fleet colleague
        rm fleet/operator.token
      delegate_to: localhost
      changed_when: true

    - name: Cut power to a host
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml
      vars:
        lab_host: log-3

    - name: Interrupt the rotation
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        playbook_killed_at: Write and reload the tokens file

    - name: Repeat it
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        failure: "log-3: unreachable over SSH"

    - name: Check that the other nodes reject the old token
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.{{ item }}:50052"]
        token: "{{ lookup('ansible.builtin.file', lab_dir ~ '/colleague/operator.token') }}"
        success_codes: [4]
      loop: [11, 12]

    - name: Deploy a change that needs a restart
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        options: ["--limit={{ item }}"]
        extra_vars:
          replicad_metrics_port: 9470
          replicad_majority_timeout: 2
        failure: replicad_roll_anyway=true
      loop: [log-1, log-2]

    - name: Check that the majority survived
      replicad.cluster.cli:
        arguments: [post, --write-concern, majority, two nodes]
        addresses: ["198.18.34.11:50052"]
        token: "{{ operator_token }}"

    - name: Boot the host
      ansible.builtin.include_tasks: ../shared/tasks/boot.yml
      vars:
        lab_host: log-3

    - name: Mount its disk
      ansible.builtin.shell: |
        set -e
        mount --bind /srv/disk /srv/log
        systemctl reset-failed replicad
        systemctl restart replicad
      delegate_to: log-3
      changed_when: true

    - name: Use the colleague's copy, even on the node that missed the rotation
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: tokens
        options: ["--limit={{ item }}"]
        extra_vars:
          replicad_fleet_dir: "{{ lab_dir }}/colleague"
        rejection: does not contain the current token of operator
      loop: [all, log-3]

    - name: Bring that node up to date
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy

    - name: Check that all nodes accept the new token
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.{{ item }}:50052"]
        token: "{{ operator_token }}"
      loop: [11, 12, 13]

- name: Recover from an older backup of the fleet directory
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Rotate a signing key
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: rotate_keys
        extra_vars: {node: log-2}

    - name: Go back to the older copy
      ansible.builtin.shell: |
        set -e
        cd {{ lab_dir | quote }}
        mv fleet lost
        cp -a colleague fleet
      delegate_to: localhost
      changed_when: true

    - name: Deploy
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        rejection: the signing keys of log-2

    - name: Make the copy authoritative, with its revoked token
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        extra_vars:
          replicad_new_fleet: true
        rejection: the revoked token of operator

    - name: Delete that token
      ansible.builtin.shell: |
        set -e
        cd {{ lab_dir | quote }}
        rm fleet/operator.token
      delegate_to: localhost
      changed_when: true

    - name: Make the copy authoritative
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        extra_vars:
          replicad_new_fleet: true

    - name: Check that the lost token is revoked
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["198.18.34.{{ item }}:50052"]
        token: "{{ lookup('ansible.builtin.file', lab_dir ~ '/lost/operator.token') }}"
        success_codes: [4]
      loop: [11, 12, 13]

- name: Restore the log without Ansible
  hosts: log-1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Back up
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: backup
        extra_vars:
          replicad_backup_dir: "{{ lab_dir }}/last-backup"

    - name: Copy the backup to the nodes
      ansible.builtin.copy:
        src: "{{ lookup('ansible.builtin.fileglob', lab_dir ~ '/last-backup/*.backup') }}"
        dest: /root/backup
        mode: "0600"
      delegate_to: "{{ item }}"
      loop: "{{ groups['production'] }}"

    - name: Stop all nodes
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped
      delegate_to: "{{ item }}"
      loop: "{{ groups['production'] }}"

    - name: Restore the backup
      ansible.builtin.shell: |
        set -e
        rm -r {{ replicad_data_dir }}/*
        replicad-cli restore --yes --unproved --log-id 00000000000000ab /root/backup
      delegate_to: "{{ item }}"
      loop: "{{ groups['production'] }}"
      changed_when: true

    - name: Deploy
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        rejection: The nodes store log 00000000000000ab

    - name: Record the new log ID
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        extra_vars:
          replicad_new_log: true

    - name: Deploy again
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        is_repeat: true

    - name: Check that the record is still there
      replicad.cluster.cli:
        arguments: [list, --timeout, 60s, evidence]
        addresses: ["198.18.34.11:50052"]
        token: "{{ operator_token }}"
      register: listed
      failed_when: listed.objects | length != 1
