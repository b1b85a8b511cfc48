---
# Grow from one node to five by editing the inventory, with journals and the firewall, and then remove the cluster. The
# files in fleets/ list the nodes at each step.
# Shared settings: .config/molecule/config.yml
ansible:
  executor:
    args:
      ansible_playbook:
        - --inventory=${MOLECULE_PROJECT_DIRECTORY}/molecule/shared/inventory/
        - --inventory=${MOLECULE_SCENARIO_DIRECTORY}/inventory/
        - --inventory=${MOLECULE_SCENARIO_DIRECTORY}/fleets/one.yml
scenario:
  name: growth
