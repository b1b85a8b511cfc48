---
# Run a timestamp authority on port 80 of this host, and a heartbeat receiver on port 8000.
- name: Copy the authority
  ansible.builtin.copy:
    src: "{{ lab_project }}/tests/support/authority.py"
    dest: /srv/
    mode: "0644"

- name: Start the servers
  ansible.builtin.shell: |
    set -e
    apt-get update
    apt-get install --yes --no-install-recommends openssl python3-asn1crypto python3-cryptography
    systemd-run --working-directory=/srv python3 -c \
      'from authority import Authority, Path; Authority(Path("tsa"), "{{ ansible_host }}", 80).serve_forever()'
    systemd-run --unit=receiver -p StandardError=append:/srv/requests python3 -m http.server --directory /mnt
  changed_when: true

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
