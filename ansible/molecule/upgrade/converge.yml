---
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

    - name: Post a card number and write an erasure order for it
      replicad.cluster.cli:
        arguments: "{{ item }}"
        addresses: "{{ load_addresses }}"
        token: "{{ lab_token }}"
      loop:
        - [post, --write-concern, all, --timeout, 60s, card 4111000011110000]
        - [erase, "4111000011110000", --reason, !unsafe "case {{ 17 }}", --file, /root/erasures.jsonl, --yes]

    - name: Put the order into the fleet directory
      ansible.builtin.fetch:
        src: /root/erasures.jsonl
        dest: "{{ replicad_fleet_dir }}/"
        flat: true

    - name: Check that the upgrade stops while the order is not committed
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_fails: true
        expected_texts: [log-1 has finished 0 of 1 orders]

    - name: Carry out the order
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: erase
        playbook_collections: "{{ lab_previous }}/.config"
        playbook_arguments: ["--extra-vars={{ {'replicad_deb_dir': lab_project ~ '/build/deb-previous'} | to_json }}"]
