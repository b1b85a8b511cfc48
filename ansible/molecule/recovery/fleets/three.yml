---
all:
  hosts:
    log-1: {ansible_host: 198.18.87.24}
    log-2: {ansible_host: 198.18.87.25}
    log-3: {ansible_host: 198.18.87.26}
