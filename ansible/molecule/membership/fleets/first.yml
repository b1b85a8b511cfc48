---
# The cluster at the start.
replicad:
  children:
    replicad_master:
      hosts:
        log-1:
    replicad_workers:
      hosts:
        log-2:
        log-3:
