---
replicad:
  children:
    replicad_master:
      hosts:
        log-1:
    replicad_workers:
      hosts:
        log-2:
        log-3:
        log-4:
        log-5:
replicad_journals:
  hosts:
    down: {ansible_host: 127.0.0.1, ansible_port: 1} # never reachable
