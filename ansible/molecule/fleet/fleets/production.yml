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
gateways: # routers, which have nothing to do with replicad
  hosts:
    test-1:
