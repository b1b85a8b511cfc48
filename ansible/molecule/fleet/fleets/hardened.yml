---
replicad:
  vars:
    ansible_user: ops
    ansible_become_password: only-for-this-test
    replicad_fleet_dir: "{{ lab_dir }}/staging"
    replicad_data_dir: /srv/new/parent/replicad
  children:
    replicad_master:
      hosts:
        test-1:
