---
# The groups are in fleets/. The receiver and the timestamp authority run on log-3, which also audits solo.
all:
  hosts:
    log-1: {ansible_host: 198.18.45.11}
    log-2: {ansible_host: 198.18.45.12}
    log-3: {ansible_host: 198.18.45.13}
    solo: {ansible_host: 198.18.45.14}
  vars:
    lab_number: 45
    lab_release: bookworm
    secret: 5ecre7-in-the-url
    receiver: http://198.18.45.13:8000/?key={{ secret }}&check=
    fleet: single
