---
# Check that `count` records match `arguments` of replicad-cli list, and register them as `listed`.
- name: Count the records that match {{ arguments | join(' ') }}
  replicad.cluster.cli:
    arguments: "{{ ['list'] + arguments }}"
    addresses: [localhost:50052]
    token: "{{ lab_token }}"
    read_only: true
  delegate_to: log-1
  register: listed
  until: listed.objects | length == count
  retries: 10
  delay: 1
