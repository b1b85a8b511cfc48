---
# The cluster after log-4 has replaced log-2.
replicad:
  children:
    replicad_master:
      hosts:
        log-1:
    replicad_workers:
      hosts:
        log-3:
        log-4:
