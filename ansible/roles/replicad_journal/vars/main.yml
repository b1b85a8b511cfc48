---
# Internal variables. Do not set them.
# Journal hosts are usually outside the replicad group, so read the cluster's variables from a node.
_replicad_journal_cluster: "{{ hostvars[groups['replicad'] | first] }}"
_replicad_journal_fleet_dir: >-
  {{ _replicad_journal_cluster.replicad_fleet_dir | default(_replicad_journal_cluster.inventory_dir ~ '/fleet') }}
_replicad_journal_gateways: >-
  {{ {'replicad_gateways': groups['replicad_gateways'] | default([]) | reject('in', groups['_replicad_lost'] | default([]))}
     | replicad.cluster.gateways(hostvars) }}
_replicad_journal_token_file: "{{ inventory_hostname | replicad.cluster.journal_token_file(_replicad_journal_fleet_dir) }}"
# Check mode does not create a token for a new host.
_replicad_journal_token: >-
  {{ 'TOKEN' if ansible_check_mode and _replicad_journal_token_file is not exists
     else lookup('ansible.builtin.file', _replicad_journal_token_file) | trim }}

_replicad_journal_dir: /etc/systemd/journal-upload.conf.d
_replicad_journal_unit_dir: /etc/systemd/system/systemd-journal-upload.service.d
_replicad_journal_ca_file: >-
  {{ _replicad_journal_dir ~ '/replicad-ca.crt' if replicad_journal_ca else _replicad_journal_paths[_replicad_journal_cas] }}

# The file for the service module, unless the host uses the public CAs. Check mode does not create a new cluster's CA.
_replicad_journal_own_ca: >-
  {{ [] if not replicad_journal_ca or (ansible_check_mode and replicad_journal_ca is abs and replicad_journal_ca is not exists)
     else [{'dest': _replicad_journal_ca_file, 'content': lookup('ansible.builtin.file', replicad_journal_ca, rstrip=false),
            'restarts': true}] }}

_replicad_journal_paths:
  uploader: /lib/systemd/systemd-journal-upload
  usr_uploader: /usr/lib/systemd/systemd-journal-upload
  apt: /usr/bin/apt-get
  dnf: /usr/bin/dnf
  debian_cas: /etc/ssl/certs/ca-certificates.crt
  rhel_cas: /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem
_replicad_journal_present: >-
  {{ _replicad_journal_paths | dict2items | selectattr('value', 'in', _replicad_journal_listing.stdout_lines) | map(attribute='key') }}
_replicad_journal_cas: >-
  {{ 'rhel_cas' if 'apt' not in _replicad_journal_present and _replicad_journal_present | intersect(['dnf', 'rhel_cas'])
     else 'debian_cas' }}
# The missing packages, which have the same names in Debian and RHEL.
_replicad_journal_packages: >-
  {{ ([] if _replicad_journal_present | intersect(['uploader', 'usr_uploader']) else ['systemd-journal-remote'])
     + ([] if replicad_journal_ca or _replicad_journal_cas in _replicad_journal_present else ['ca-certificates']) }}
