---
galaxy_info:
  author: replicad maintainers
  description: Check the log of a replicad cluster for rewrites from another host
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions:
        - bullseye
        - bookworm
        - trixie
    - name: Ubuntu
      versions:
        - jammy
        - noble
dependencies: []
