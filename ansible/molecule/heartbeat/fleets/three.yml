---
replicad:
  vars:
    replicad_fleet_dir: "{{ lab_dir }}/three"
    replicad_heartbeat_url: "{{ receiver }}log-1"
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
    log-2:
