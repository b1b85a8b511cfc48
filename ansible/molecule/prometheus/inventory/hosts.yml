---
all:
  children:
    replicad:
      vars:
        ansible_host: 127.0.0.1 # the nodes are down
        ansible_port: 1
        replicad_cluster: prod
        replicad_metrics_listen_address: 0.0.0.0
        replicad_tokens:
          - {name: shop, roles: [writer, monitor], token: rpcd_the-token-of-the-shop-0123456789}
          - {name: prometheus, roles: [monitor], token: rpcd_the-token-of-prometheus-0123456789}
      children:
        replicad_master:
          hosts:
            log-1: {replicad_address: log-1.example.org}
        replicad_workers:
          hosts:
            log-2: {replicad_address: "2001:db8::2", replicad_metrics_port: 9500}
    replicad_gateways:
      hosts:
        log-1:
        hooks: {replicad_gateway_tls_certificate: public.crt}
    replicad_scrapers:
      hosts:
        scraper:
          ansible_connection: local
          ansible_become: false
          ansible_python_interpreter: "{{ ansible_playbook_python }}"
          replicad_prometheus_dir: "{{ lab_dir }}/replicad"
          replicad_prometheus_group: "{{ lookup('ansible.builtin.pipe', 'id --group') }}"
          replicad_prometheus_service: ""
          replicad_prometheus_security_alerts: true
