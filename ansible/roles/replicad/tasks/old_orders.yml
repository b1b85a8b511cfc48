---
# Replace the order files of release 0.6 with signed orders. Runs on the nodes and archivers, after their upgrade.
- name: Check the orders again
  ansible.builtin.import_tasks: old_orders_check.yml

- name: Sign the orders on the controller
  replicad.cluster.sign_orders:
    directory: "{{ replicad_fleet_dir }}"
    cluster: "{{ replicad_cluster }}"
    public_keys: "{{ replicad_preflight.erasure_keys }}"
  run_once: true
  register: replicad_signed
  when: replicad_is_upgraded

- name: Make the nodes trust the erasure keys
  replicad.cluster.configure:
    config: >-
      {{ replicad_host.config | replicad.cluster.with_erasure_settings(replicad_preflight.erasure_keys, replicad_host.order_files) }}
    reload: true
  when: replicad_is_upgraded and 'replicad' in group_names

- name: Show the remaining step
  ansible.builtin.debug:
    msg: >-
      WARNING: the erasure orders from release 0.6 are not signed yet, so a new node or archiver cannot copy the log.
      {{ replicad_signed.remedy | default('Run replicad.cluster.upgrade again, on all nodes and archivers') }}
  run_once: true
  when: replicad_signed.orders is not defined

- name: Submit the signed orders and remove the old files
  when: replicad_signed.orders is defined
  block:
    - name: Submit the signed orders
      run_once: true
      when: replicad_signed.orders != ''
      block:
        - name: Copy the signed orders to a node
          ansible.builtin.copy:
            content: "{{ replicad_signed.orders }}"
            dest: /etc/replicad/upgrade.orders
            mode: "0600"

        - name: Submit the orders
          replicad.cluster.cli:
            arguments: [erase, --orders, /etc/replicad/upgrade.orders, --yes]
            addresses: "{{ replicad_addresses }}"
            token: "{{ replicad_operator_token }}"
            success_codes: [0]
            background: true
      always:
        - name: Remove the copy
          ansible.builtin.file:
            path: /etc/replicad/upgrade.orders
            state: absent

    - name: Remove the nodes' setting
      replicad.cluster.configure:
        config: "{{ replicad_host.config | replicad.cluster.with_erasure_settings(replicad_preflight.erasure_keys, []) }}"
        reload: true
      when: "'replicad' in group_names"

    - name: Remove the archivers' setting, which is read only at startup
      ansible.builtin.lineinfile:
        path: /etc/replicad-archive/environment
        regexp: ^REPLICAD_ARCHIVE_ERASURES=
        state: absent
      diff: false

    - name: Remove the old files from the hosts
      ansible.builtin.file:
        path: "{{ replicad_old_file }}"
        state: absent
      loop: "{{ replicad_host.order_files | list }}"
      loop_control:
        loop_var: replicad_old_file

    - name: Remove the old file from the fleet directory, now that erasure.orders contains its orders
      ansible.builtin.file:
        path: "{{ replicad_old_orders_file }}"
        state: absent
      delegate_to: localhost
      become: false
      run_once: true
      vars:
        ansible_python_interpreter: "{{ ansible_playbook_python }}"
        ansible_become: false # an inventory variable would override the keyword
