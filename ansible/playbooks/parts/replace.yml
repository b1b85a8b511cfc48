---
# The changes of the recover playbook.
- name: Lock out the lost hosts and create new keys
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  tasks:
    - name: Create the CA on the controller
      ansible.builtin.import_role:
        name: replicad.cluster.replicad_pki

    - name: Replace the keys
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: replace

# Without a majority, the promotion needs all voters to be running, so the new nodes cannot be seeded first.
- name: Apply the new addresses and keys, survivors first
  hosts: "{{ ['_replicad_survivors', '_replicad_new'] | select('in', groups) or '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  serial: 1
  tasks:
    - name: Reconfigure the node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: "{{ _replicad_step }}"
      loop: [tls, configure, start]
      loop_control:
        loop_var: _replicad_step
      vars:
        replicad_roll_anyway: true # the survivors may be a bare majority, and clients retry during the restart
        _replicad_start_state: running
      when: "'_replicad_survivors' in group_names or not replicad_preflight.recovery.has_majority"

- name: Make sure that there is a master
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Promote a survivor if necessary
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: promote
      when: inventory_hostname == replicad_preflight.recovery.best

    - name: Inspect the host again
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: inspect

- name: Deploy the nodes one at a time, and wait until they have caught up
  hosts: "{{ ['_replicad_new', '_replicad_survivors'] | select('in', groups) or '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  serial: 1
  tasks:
    - name: Deploy the node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
      vars:
        replicad_has_passed_preflight: true

- name: Repeat any erasures that were lost
  hosts: replicad[0]
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Submit the saved orders
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: resubmit_orders

- name: Check replication
  ansible.builtin.import_playbook: check_replication.yml

- name: Finish the recovery
  ansible.builtin.import_playbook: after_loss.yml
  vars:
    _replicad_has_new_history: "{{ replicad_preflight.recovery.data_loss }}"
    _replicad_replaced_hosts: "{{ lost | replicad.cluster.host_list }}"
