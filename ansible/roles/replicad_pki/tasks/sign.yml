---
- name: Issue the certificate on the controller
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
  block:
    - name: Check when the current certificate expires
      community.crypto.x509_certificate_info:
        content: "{{ replicad_pki_present }}"
        valid_at:
          renewal: "+{{ replicad_pki_renew_days }}d"
      register: replicad_pki_present_info
      failed_when: false # an unreadable certificate is replaced
      check_mode: false
      when: replicad_pki_present | length > 0

    # Keeps the current certificate unless it expires soon or does not match the request or the CA.
    - name: Sign the request
      community.crypto.x509_certificate_pipe:
        content: "{{ replicad_pki_present if replicad_pki_readable else omit }}"
        force: "{{ not replicad_pki_is_valid_long_enough }}"
        csr_content: "{{ replicad_pki_csr }}"
        provider: ownca
        ownca_path: "{{ replicad_pki_dir }}/ca.crt"
        ownca_privatekey_path: "{{ replicad_pki_dir }}/ca.key"
        ownca_not_before: -1h # other machines' clocks may be slow
        ownca_not_after: "+{{ replicad_pki_days }}d"
      vars:
        replicad_pki_readable: "{{ replicad_pki_present_info.valid_at is defined }}"
        replicad_pki_is_valid_long_enough: "{{ replicad_pki_present_info.valid_at.renewal | default(false) }}"
      register: replicad_pki_signed
      changed_when: false # the caller installs it
      check_mode: false

- name: Store the certificate
  ansible.builtin.set_fact:
    replicad_pki_certificate: "{{ replicad_pki_signed.certificate }}"
