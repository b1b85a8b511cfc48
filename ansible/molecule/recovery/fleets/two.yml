---
all:
  hosts:
    log-1: {ansible_host: 198.18.87.22}
    log-2: {ansible_host: 198.18.87.23}
