---
- name: Check that the cluster is deployed and has a gateway
  ansible.builtin.assert:
    that:
      - (_replicad_journal_fleet_dir ~ '/ca.crt') is exists
      - replicad_journal_url is match('https://[^/@]+/?$')
    quiet: true
    fail_msg: >-
      No gateway is available for {{ inventory_hostname }}. Add a host to the replicad_gateways group and run
      replicad.cluster.deploy. If the gateway uses your own certificate or is behind a proxy, set replicad_journal_url
      (https://HOST:PORT) and replicad_journal_ca
