---
replicad:
  children:
    replicad_workers:
      hosts:
        log-2:
        log-3:
