---
# Add and remove nodes while a client posts. The files in fleets/ define the cluster membership at each step.
# Shared settings: .config/molecule/config.yml
ansible:
  executor:
    args:
      ansible_playbook:
        - --inventory=${MOLECULE_PROJECT_DIRECTORY}/molecule/shared/inventory/
        - --inventory=${MOLECULE_SCENARIO_DIRECTORY}/inventory/
        - --inventory=${MOLECULE_SCENARIO_DIRECTORY}/fleets/first.yml
scenario:
  name: membership
