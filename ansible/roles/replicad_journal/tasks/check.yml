---
- name: Check that the cluster is deployed, and has a gateway
  ansible.builtin.assert:
    that:
      - (replicad_journal_fleet_dir ~ '/ca.crt') is exists
      - replicad_journal_url is match('https://[^/@]+/?$')
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }} has no gateway to send to. Add a host to the replicad_gateways group, and run replicad.cluster.deploy.
      For a gateway with your own certificate or behind a proxy, set replicad_journal_url to https://HOST:PORT, and replicad_journal_ca
