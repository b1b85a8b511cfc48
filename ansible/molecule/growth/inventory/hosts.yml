---
all:
  vars:
    lab_number: 74
    lab_release: bookworm
    replicad_firewall: true
    replicad_address: "{{ inventory_hostname }}.test"
    replicad_tls_names: ["{{ ansible_host }}"] # for the client, which cannot resolve the names
  children:
    lab:
      hosts:
        log-1: {ansible_host: 198.18.74.11}
        log-2: {ansible_host: 198.18.74.12}
        log-3: {ansible_host: 198.18.74.13}
        log-4: {ansible_host: 198.18.74.14}
        log-5: {ansible_host: 198.18.74.15}
    replicad_gateways:
      hosts:
        log-1:
    replicad_journals:
      children:
        replicad:
