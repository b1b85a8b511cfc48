---
all:
  hosts:
    log-3: {ansible_host: 198.18.86.14}
