---
- name: Prepare the workstation
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Install MinIO and replicad-archive, and copy the files that the commands use
      ansible.builtin.shell: |
        set -e
        scripts/install_engines.sh minio
        scripts/make_venv.sh "$lab/venv" --constraint requirements/dev.txt --editable '.[archive]'
        cp ansible.cfg "$lab"
        mkdir -p "$lab/build"
        ln -sf "$PWD/.config" "$lab"
        ln -sf "$PWD/build/deb" "$lab/build"
        echo export {{ s3_environment.items() | map('join', '=') | join(' ') }} >"$lab/env"
      args:
        chdir: "{{ lab_project }}"
      environment:
        lab: "{{ lab_dir }}"
        PYTHON: "{{ ansible_playbook_python | realpath }}"
      changed_when: true

- name: Provide a timestamp authority and a bucket
  hosts: outside
  gather_facts: false
  tasks:
    - name: Copy the servers
      ansible.builtin.copy:
        src: "{{ lab_project }}/{{ item }}"
        dest: /srv/
        mode: "0755"
      loop: [tests/support/authority.py, build/engines/minio/bin/minio]

    - name: Start the servers
      ansible.builtin.shell: |
        set -e
        apt-get update
        apt-get install --yes --no-install-recommends openssl python3-asn1crypto python3-cryptography
        systemd-run --working-directory=/srv python3 -c \
          'from authority import Authority, Path; Authority(Path("tsa"), "{{ ansible_host }}", 80).serve_forever()'
        mkdir -p /srv/s3/audit
        systemd-run --uid=root -E MINIO_UPDATE=off -E MINIO_BROWSER=off -E MINIO_ROOT_USER={{ s3_environment.AWS_ACCESS_KEY_ID }} \
          -E MINIO_ROOT_PASSWORD={{ s3_environment.AWS_SECRET_ACCESS_KEY }} /srv/minio server /srv/s3
      changed_when: true

    - name: Wait for the S3 server
      ansible.builtin.wait_for:
        port: 9000
        timeout: 60

    - name: Wait for the authority's root certificate
      ansible.builtin.wait_for:
        path: /srv/tsa/root.pem
        search_regex: END CERTIFICATE
        timeout: 60

    - name: Download the root certificate
      ansible.builtin.fetch:
        src: /srv/tsa/root.pem
        dest: "{{ lab_dir }}/tsa.pem"
        flat: true
