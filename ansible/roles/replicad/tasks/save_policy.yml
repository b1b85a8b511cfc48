---
# Once all nodes are lost, the saved policies are the only way to verify the archive.
- name: Save the policy
  run_once: true
  when: not ansible_check_mode
  block:
    - name: Fetch the policy
      replicad.cluster.cli:
        arguments: [policy]
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        read_only: true
        success_codes: [0]
      register: _replicad_policy

    - name: Save the policy in the fleet directory
      replicad.cluster.fleet_cluster:
        directory: "{{ replicad_fleet_dir }}"
        policy: "{{ _replicad_policy.objects[0].policy }}"
