---
- name: Provide a bucket and a heartbeat receiver
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Install MinIO
      ansible.builtin.command:
        argv: ["{{ lab_project }}/scripts/install_engines.sh", minio]
      delegate_to: localhost
      changed_when: true

    - name: Copy MinIO
      ansible.builtin.copy:
        src: "{{ lab_project }}/build/engines/minio/bin/minio"
        dest: /srv/
        mode: "0755"

    - name: Start the servers
      ansible.builtin.shell: |
        set -e
        mkdir -p /srv/s3/trail
        systemd-run --uid=root -E MINIO_UPDATE=off -E MINIO_BROWSER=off -E MINIO_ROOT_USER={{ s3_environment.AWS_ACCESS_KEY_ID }} \
          -E MINIO_ROOT_PASSWORD={{ s3_environment.AWS_SECRET_ACCESS_KEY | quote }} /srv/minio server /srv/s3
        systemd-run -p StandardError=append:/srv/requests python3 -m http.server --directory /mnt
      changed_when: true

    - name: Wait for the S3 server
      ansible.builtin.wait_for:
        port: 9000
        timeout: 60

- name: Provide a directory that only a group can read
  hosts: log-1:web-2
  gather_facts: false
  tasks:
    - name: Write a new file, an excluded one, and one from before the look-back period
      ansible.builtin.shell: |
        set -e
        install -d -g adm -m 0750 {{ files_entry.from | quote }}
        cd {{ files_entry.from | quote }}
        echo 'a new line' >new.log
        echo 'an excluded line' >'skip this.log'
        echo 'an old line' >old.log
        touch --date='30 days ago' old.log
      changed_when: true
