---
# Serve the .deb files in `repository_debs` as an apt repository. Run these tasks again to replace the files. To use the
# repository, set replicad_apt_uri to lab_repository_uri and replicad_apt_key to lab_repository_dir/replicad.asc.
- name: Install GnuPG
  ansible.builtin.command:
    argv: [scripts/apt_install.sh, gpg, gpg-agent]
    chdir: "{{ lab_project }}"
  changed_when: false
  delegate_to: localhost
  run_once: true

- name: Create a directory for GnuPG
  ansible.builtin.file:
    path: "{{ lab_dir }}/gnupg"
    state: directory
    mode: "0700"
  delegate_to: localhost
  run_once: true

- name: Create the repository's key
  ansible.builtin.command:
    argv: [gpg, --batch, --passphrase, "", --quick-generate-key, lab@example.org, ed25519, sign]
    creates: "{{ lab_dir }}/gnupg/pubring.kbx"
  environment: &environment
    GNUPGHOME: "{{ lab_dir }}/gnupg"
  delegate_to: localhost
  run_once: true

- name: Build the repository
  ansible.builtin.command:
    argv:
      - "{{ lab_project }}/packaging/build-apt-repository.sh"
      - "{{ lab_repository_dir }}"
      - "{{ repository_debs }}"
      - --key
      - lab@example.org
  environment: *environment
  changed_when: true
  delegate_to: localhost
  run_once: true

- name: Start the web server
  ansible.builtin.command:
    argv:
      - start-stop-daemon
      - --start
      - --oknodo
      - --background
      - --make-pidfile
      - --pidfile={{ lab_repository_pid_file }}
      - --exec={{ lab_repository_program }}
      - --
      - -m
      - http.server
      - --bind={{ lab_repository_uri | urlsplit('hostname') }}
      - --directory={{ lab_repository_dir }}
      - "{{ lab_repository_uri | urlsplit('port') }}"
  changed_when: true
  delegate_to: localhost
  run_once: true

- name: Wait until the web server responds
  ansible.builtin.uri:
    url: "{{ lab_repository_uri }}replicad.asc"
  register: repository_response
  until: repository_response is succeeded
  retries: 20
  delay: 1
  delegate_to: localhost
  run_once: true
