---
all:
  vars:
    lab_number: 20
    team_tokens:
      billing: a-token-of-the-team-billing-only-for-this-test
      hr: a-token-of-the-team-hr-only-for-this-test
  children:
    replicad:
      vars:
        replicad_audit_events: [master, nodes, keys, tokens, logins, reads]
        replicad_tokens:
          - {name: team-billing, roles: [reader, writer], streams: [billing], token: "{{ team_tokens.billing }}"}
          - {name: team-hr, roles: [reader, writer], streams: [hr, "hr.*"], token: "{{ team_tokens.hr }}"}
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.20.11, lab_release: bookworm}
        replicad_workers:
          hosts:
            log-2:
              ansible_host: 198.18.20.12
              # Use the newest release in the RELEASES make variable, because CI builds only the Debian 12 image.
              lab_release: "{{ lookup('ansible.builtin.env', 'RELEASES') | default('trixie', true) | split | last }}"
            log-3: {ansible_host: 198.18.20.13, lab_release: bookworm, replicad_priority: 0}
    replicad_gateways:
      hosts:
        log-2:
