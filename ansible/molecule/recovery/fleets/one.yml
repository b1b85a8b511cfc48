---
all:
  hosts:
    log-1: {ansible_host: 198.18.87.21}
