---
# packaging/build-collection.sh builds the archive. tests/unit/packaging/test_packaging.py checks the version.
namespace: replicad
name: cluster
version: 0.10.0
description: Deploy and operate replicad, a tamper-evident audit log, replicated from a master to its workers over gRPC
authors:
  - replicad maintainers
license:
  - Apache-2.0
readme: README.md
tags:
  - application
  - linux
dependencies:
  community.crypto: ">=2.9.0"
manifest:
  omit_default_directives: true
  directives:
    - include README.md CHANGELOG.md LICENSE
    - graft inventories/example
    - graft meta
    - graft playbooks
    - graft plugins
    - graft roles
    - global-exclude *.pyc __pycache__
