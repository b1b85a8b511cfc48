---
# Rotate the CA in three stages, so that no node or client ever sees an untrusted certificate: trust (both CAs are
# trusted), issue (the new CA issues certificates) and drop (only the new CA is trusted). The operator distributes the
# new ca.crt to clients between stages. Until the last stage, the directory also contains ca-old.crt, ca-next.key and
# ca-next.crt. A stage can be repeated.
- name: Run the stage
  delegate_to: localhost
  become: false
  run_once: true
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
  block:
    - name: Store the current stage
      ansible.builtin.set_fact:
        replicad_pki_stage: >-
          {{ dict(replicad_pki_files | map('basename') | zip(query('ansible.builtin.file', *replicad_pki_files)))
             | replicad.cluster.ca_stage }}
      vars:
        replicad_pki_files: >-
          {{ [replicad_pki_dir] | product(['ca.key', 'ca-next.key', 'ca-next.crt']) | map('path_join') | select('exists') }}

    - name: Check that the stage is possible now
      ansible.builtin.assert:
        that: replicad_pki_ca_stage in replicad_pki_possible
        quiet: true
        fail_msg: >-
          Nothing was changed: replicad_pki_ca_stage cannot be {{ replicad_pki_ca_stage }} now, because
          {{ replicad_pki_stage.description }}. Set it to
          {{ replicad_pki_possible | join(' or ') | default('nothing', true) }}
      vars:
        replicad_pki_possible: "{{ replicad_pki_stage.possible }}"

    - name: Change the CA files
      ansible.builtin.include_tasks: "renew_{{ replicad_pki_ca_stage }}.yml"
      when: not ansible_check_mode

    - name: Record the CA bundle
      replicad.cluster.fleet_cluster:
        directory: "{{ replicad_pki_dir }}"
