---
replicad:
  children:
    master:
      hosts:
        test-1:
