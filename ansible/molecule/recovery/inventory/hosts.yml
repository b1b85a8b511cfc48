---
# The inventories in fleets/ move the nodes to the blank hosts.
all:
  vars:
    lab_number: 87
    lab_release: bookworm
    replicad_cluster: prod
    replicad_erasure: true
    replicad_archive_every: 10s
    replicad_backup_dir: "{{ lab_dir }}/backups"
    replicad_timestamp_urls: [http://198.18.87.9]
    replicad_timestamp_ca_file: "{{ lab_dir }}/tsa.pem"
    replicad_heartbeat_url: http://198.18.87.9:8000/
    replicad_metrics_listen_address: 0.0.0.0
    replicad_tokens: [{name: prometheus, roles: [monitor], token: a-token-for-prometheus-in-this-scenario}]
    replicad_prometheus_group: root
    replicad_prometheus_service: ""
    replicad_archive_exporter: false
    replicad_auditor_exporter: false
    # The hosts on which the nodes run with each inventory.
    machines:
      original: [log-1, log-2, log-3]
      one: [new-1, log-2, log-3]
      two: [new-2, new-3, log-3]
      three: [new-4, new-5, new-6]
    load_hosts: "{{ machines[fleet] }}"
    client:
      REPLICAD_ADDRESS: "{{ load_addresses | join(',') }}"
      REPLICAD_CA: "{{ replicad_fleet_dir }}/ca.crt"
      AUTH_TOKEN: "{{ lab_token }}"
  hosts:
    web: {ansible_host: 198.18.87.8}
    ops: {ansible_host: 198.18.87.9}
    log-1: {ansible_host: 198.18.87.11}
    log-2: {ansible_host: 198.18.87.12}
    log-3: {ansible_host: 198.18.87.13}
    new-1: {ansible_host: 198.18.87.21}
    new-2: {ansible_host: 198.18.87.22}
    new-3: {ansible_host: 198.18.87.23}
    new-4: {ansible_host: 198.18.87.24}
    new-5: {ansible_host: 198.18.87.25}
    new-6: {ansible_host: 198.18.87.26}
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1:
        replicad_workers:
          hosts:
            log-2:
            log-3:
    replicad_gateways:
      hosts:
        log-1:
    replicad_journals:
      hosts:
        log-1:
        log-3:
        ops:
        web:
    replicad_archivers:
      hosts:
        ops:
    replicad_auditors:
      hosts:
        ops:
    replicad_scrapers:
      hosts:
        ops:
