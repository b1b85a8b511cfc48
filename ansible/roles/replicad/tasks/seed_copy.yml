---
# Requires replicad_seed_source and _replicad_seed_target from seed.yml.
- name: Copy the log and the search index
  vars:
    replicad_seed_sender: "{{ replicad_seed_source }}"
    replicad_seed_timeout: --timeout={{ replicad_ready_timeout }}s
    replicad_seed_failure: >-
      Seeding failed. On {{ replicad_seed_source.name }}: {{ replicad_seed_sent.msg | default('no error') }}.
      On {{ replicad_node }}: {{ replicad_seed_received.msg | default('no error') }}.
  block:
    - name: Stop the node, which does not count toward a majority yet
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped

    - name: Create the data directory, which systemd does only when the node starts
      ansible.builtin.file:
        path: "{{ replicad_data_dir }}"
        state: directory
        owner: replicad
        group: replicad
        mode: "0700"

    - name: Start receiving
      replicad.cluster.cli:
        arguments: >-
          {{ ['seed', '--from', replicad_seed_source.name, replicad_seed_timeout]
             + ([] if replicad_seed_index | bool else ['--no-index']) }}
        background: true
        wait: false
      register: replicad_seed_receiver

    - name: Send from the peer
      replicad.cluster.cli:
        arguments: [seed, --to, "{{ replicad_node }}", --temp-dir, "{{ _replicad_seed_space }}", "{{ replicad_seed_timeout }}"]
        background: true
      delegate_to: "{{ replicad_seed_source.host }}"
      register: replicad_seed_sent
      failed_when: false # the receiver then fails too, and both errors are reported
      ignore_unreachable: true

    - name: Wait until the log has been verified
      replicad.cluster.cli:
        arguments: [seed]
        background: true
        resume: "{{ replicad_seed_receiver.job }}"
      register: replicad_seed_received

    - name: Show what was copied
      ansible.builtin.debug:
        msg: >-
          {{ replicad_node }} was seeded from {{ replicad_seed_source.name }} up to size
          {{ replicad_seed_received.objects[0].size }}. Search index splits: {{ replicad_seed_received.objects[0].splits }}
  rescue:
    - name: Clean up on the peer
      ansible.builtin.import_tasks: remove_seed_copy.yml
      ignore_unreachable: true

    - name: Start the node again if it was running
      ansible.builtin.systemd_service:
        name: replicad
        state: started
      when: replicad_seed == 'always' and _replicad_seed_target.unit == 'active'

    - name: Stop if seeding is required
      ansible.builtin.fail:
        msg: "{{ replicad_seed_failure }} Fix the problem, then run the same playbook again"
      when: replicad_seed == 'always'

    - name: Fall back to catching up
      ansible.builtin.debug:
        msg: >-
          WARNING: {{ replicad_seed_failure }} The node will copy the log from the master instead, which is slower. To try
          again, run the same playbook before it has copied half of the log
