---
all:
  hosts:
    watch: {ansible_host: 198.18.52.11}
  vars:
    lab_number: 52
    lab_release: bookworm
    secret: 5ecre7-in-the-url
replicad:
  vars:
    replicad_rules: "{{ lab_dir }}/rules.yaml"
    replicad_rules_environment: {HOOK: "json://127.0.0.1:8000/{{ secret }}?method=post&format=text"}
    replicad_rules_heartbeat_url: http://127.0.0.1:8000/heartbeat/{{ secret }}
  children:
    replicad_master:
      hosts:
        watch:
replicad_gateways:
  hosts:
    watch:
replicad_journals:
  hosts:
    watch:
