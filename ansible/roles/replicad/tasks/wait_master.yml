---
# Wait until a master takes posts, and set replicad_status. A started unit is not enough: it is active without a
# master, too. With replicad_wait_or_new, a new cluster also ends the wait.
- name: Wait for a master and report a failure
  block:
    - name: Wait until a master takes posts
      replicad.cluster.cli:
        arguments: [status]
        addresses: "{{ replicad_peers | map(attribute='address') }}"
        ca: "{{ replicad_ca_file }}"
        token: "{{ replicad_operator_token }}"
        read_only: true
      register: replicad_wait
      until: >-
        (replicad_wait.objects | replicad.cluster.votes).led
        or (replicad_wait_or_new | default(false) and replicad_wait.objects | replicad.cluster.is_new(replicad_peers))
      retries: "{{ replicad_ready_timeout }}"
      delay: 1
  rescue:
    - name: Report why there is no master
      ansible.builtin.include_tasks: wait_failed.yml
      vars:
        replicad_wait_failed: >-
          No master takes posts:
          {{ (replicad_wait.objects | replicad.cluster.votes).bad if replicad_wait.objects | default([]) else replicad_wait.msg }}

- name: Store the status
  ansible.builtin.set_fact:
    replicad_status: "{{ replicad_wait.objects }}"
