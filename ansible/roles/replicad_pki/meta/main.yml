---
galaxy_info:
  author: replicad maintainers
  description: Certificate authority of a replicad cluster, on the controller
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
