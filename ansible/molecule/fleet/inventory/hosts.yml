---
# The groups are in fleets/. Both clusters have the default name.
all:
  vars:
    lab_number: 34
    replicad_data_dir: /srv/log/audit/replicad
    fleet: production
    shop: {name: shop, roles: [reader], token: rpcd_the_token_of_the_shop_in_this_scenario}
    operator_token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
  children:
    production:
      hosts:
        log-1: {ansible_host: 198.18.34.11, lab_release: bookworm}
        log-2: {ansible_host: 198.18.34.12, lab_release: bookworm}
        log-3: {ansible_host: 198.18.34.13, lab_release: bookworm}
    staging:
      hosts:
        test-1: {ansible_host: 198.18.34.14, lab_release: bookworm}
