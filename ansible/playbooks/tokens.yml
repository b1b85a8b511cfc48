---
# Give all nodes the principals of the inventory, without a restart. It fails if it has missed a node.
- name: Give the nodes the tokens
  hosts: replicad
  gather_facts: false
  become: true
  tasks:
    - name: Check the inventory
      ansible.builtin.assert:
        that: replicad_inventory_problems == []
        quiet: true
        fail_msg: "{{ replicad_inventory_problems | join('\n') }}"

    # A node that fails must not keep a revoked token on the others.
    - name: Write and reload the tokens file # noqa: ignore-errors
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tokens
      ignore_errors: true
      ignore_unreachable: true

    - name: Check that no node was missed
      ansible.builtin.assert:
        that: replicad_missed == []
        success_msg: "{{ 'No node was changed in check mode' if ansible_check_mode else 'All nodes have the tokens' }}"
        fail_msg: |
          These nodes were missed. They still accept revoked tokens, and refuse new ones:
          {% for line in replicad_missed %}
          {{ line }}
          {% endfor %}
          Any other node has the tokens. Run replicad.cluster.tokens again before you rely on the change.
      run_once: true
      vars:
        replicad_results: "{{ ansible_play_hosts | map('extract', hostvars, 'replicad_tokens_result') }}"
        replicad_missed: "{{ replicad_peers | replicad.cluster.token_problems(dict(ansible_play_hosts | zip(replicad_results))) }}"
