---
# To run this file conditionally, use include_tasks. A skipped imported task would overwrite the registered result.
- name: Inspect the host
  replicad.cluster.host_info:
    data_dir: "{{ replicad_data_dir }}"
  register: replicad_host
