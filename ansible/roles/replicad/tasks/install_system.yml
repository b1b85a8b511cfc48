---
# Install replicad_system_packages from the distribution. A host that already has them needs no network access.
- name: Install {{ replicad_system_packages | join(', ') }}
  replicad.cluster.packages:
    names: "{{ replicad_system_packages }}"
    remedy: If this host cannot reach its distribution's repository, install them by hand and run the playbook again
