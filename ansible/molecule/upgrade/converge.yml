---
- name: Provide a directory for the scheduled import
  hosts: web-1
  gather_facts: false
  tasks:
    - name: Create the directory
      ansible.builtin.file:
        path: /srv/logs
        state: directory
        mode: "0755"

- name: Deploy the previous release with its own collection
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Deploy
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_collections: "{{ lab_previous }}/.config"
        playbook_arguments: ["--extra-vars={{ {'replicad_deb_dir': lab_project ~ '/build/deb-previous'} | to_json }}"]

    - name: Copy the erasure key to the host, which has the CLI of the previous release
      ansible.builtin.copy:
        src: "{{ replicad_fleet_dir }}/erasure.key"
        dest: /root/key
        mode: "0600"

    - name: Post a card number and erase it
      replicad.cluster.cli:
        arguments: "{{ item }}"
        addresses: "{{ load_addresses }}"
        token: "{{ lab_token }}"
      loop:
        - [post, --write-concern, all, --timeout, 60s, card 4111000011110000]
        - [erase, "4111000011110000", --reason, !unsafe "case {{ 17 }}", --signing-key=/root/key, --file=/root/erasure.orders, --yes]

    - name: Put the order into the fleet directory
      ansible.builtin.fetch:
        src: /root/erasure.orders
        dest: "{{ replicad_fleet_dir }}/"
        flat: true

    - name: Remove the key from the host
      ansible.builtin.file:
        path: /root/key
        state: absent
