---
# The group names of release 0.5.
master: {hosts: {log-1: {}}}
workers: {hosts: {log-2: {}, log-3: {}}}
gateways: {hosts: {web-1: {}}}
archivers: {hosts: {log-1: {}, web-1: {}}}
