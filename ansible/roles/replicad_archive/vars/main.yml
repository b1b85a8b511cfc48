---
# Internal variables. Do not set them.
_replicad_archive_dir: /etc/replicad-archive
_replicad_archive_is_node: "{{ 'replicad' in group_names }}"
_replicad_archive_is_bucket: "{{ replicad_archive_target is match('s3://') }}"
_replicad_archive_writable: |
  [Service]
  ReadWritePaths=
  {{ '' if _replicad_archive_is_bucket else 'ReadWritePaths=' ~ replicad_archive_target }}
_replicad_archive_drop_ins:
  /etc/systemd/system/replicad-archive.service.d/00-ansible.conf: "{{ _replicad_archive_writable }}"
  /etc/systemd/system/replicad-archive-verify.service.d/00-ansible.conf: "{{ _replicad_archive_writable }}"
  /etc/systemd/system/replicad-archive-verify.timer.d/00-ansible.conf: |
    [Timer]
    OnCalendar=
    OnCalendar={{ replicad_archive_verify_on }}
# The operator token is used only on nodes.
_replicad_archive_admin_host: "{{ inventory_hostname if _replicad_archive_is_node else replicad_peers[0].host }}"
_replicad_archive_is_replaced: "{{ inventory_hostname in _replicad_replaced_hosts | default([]) }}"
_replicad_archive_follows_loss: "{{ _replicad_archive_is_replaced or _replicad_has_new_history | default(false) }}"
