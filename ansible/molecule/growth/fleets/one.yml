---
replicad:
  children:
    replicad_master:
      hosts:
        log-1:
    replicad_workers:
