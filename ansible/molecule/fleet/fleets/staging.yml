---
replicad:
  children:
    replicad_master:
      hosts:
        test-1:
