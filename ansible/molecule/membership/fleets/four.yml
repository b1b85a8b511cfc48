---
# The cluster with all four hosts.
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
