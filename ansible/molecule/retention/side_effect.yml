---
- name: Let records expire, and replace a host
  hosts: replicad
  gather_facts: false
  any_errors_fatal: true
  module_defaults:
    replicad.cluster.cli:
      addresses: ["{{ ansible_host }}:50052"]
      ca: /etc/replicad/ca.crt
      token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
  vars:
    with_retention: ['--extra-vars={"replicad_retention": {"keep": "1d"}}']
    # The hosts share the controller's clock, so instead of advancing it, backdate each node's time marks by two days.
    older_marks: |
      import json, sys, time
      size = int(sys.argv[1]) + 1
      with open("/var/lib/replicad/marks", "r+") as file:
          saved = json.load(file)
          saved["marks"] = [[int(time.time() - 2 * 86_400) * 1000, size], *(m for m in saved["marks"] if m[1] > size)]
          file.seek(0)
          file.truncate()
          json.dump(saved, file)
  tasks:
    - name: Post an old record
      replicad.cluster.cli:
        arguments: [post, --write-concern, all, --timeout, 60s, old]
      run_once: true
      register: retention_old

    - name: Wait until the node has committed it
      replicad.cluster.cli:
        arguments: [list, --min-offset, "{{ retention_old.objects[0].offset }}", -n, "1"]
        read_only: true

    - name: Restart the node so that it writes a time mark for the record
      ansible.builtin.systemd_service:
        name: replicad
        state: restarted
      throttle: 1

    - name: Wait for the mark
      ansible.builtin.slurp:
        src: /var/lib/replicad/marks
      register: retention_marks
      until: (retention_marks.content | default('e30=') | b64decode | from_json).marks[-1][1] | default(0) > retention_old.objects[0].offset
      retries: 30
      delay: 1

    - name: Stop the node
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped

    - name: Backdate the marks
      ansible.builtin.command:
        argv: [python3, -c, "{{ older_marks }}", "{{ retention_old.objects[0].offset }}"]
      changed_when: true

    - name: Start the node
      ansible.builtin.systemd_service:
        name: replicad
        state: started

    - name: Turn retention on
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: "{{ with_retention }}"

    - name: Wait until all nodes have deleted the record
      replicad.cluster.cli:
        arguments: [status]
        read_only: true
      register: retention_status
      until: retention_status.objects | map(attribute='begin') | min > retention_old.objects[0].offset
      retries: 60
      delay: 1

    - name: Simulate replacing log-3 by removing its package and data
      when: inventory_hostname == 'log-3'
      ansible.builtin.shell: dpkg --remove replicad && rm -r /var/lib/replicad /etc/replicad.yaml
      changed_when: true

    - name: Deploy to the new host
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: "{{ with_retention }}"

    - name: Wait until it has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml
      when: inventory_hostname == 'log-3'

    - name: Make it the master
      replicad.cluster.cli:
        arguments: [switchover, --to, log-3]
      when: inventory_hostname == 'log-3'

    - name: Check that the old record is gone
      replicad.cluster.cli:
        arguments: [list, --from, "{{ retention_old.objects[0].offset }}"]
        read_only: true
        success_codes: [5]
      register: retention_gone
      failed_when: retention_gone.rc != 5

    - name: Verify its log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
      when: inventory_hostname == 'log-3'
