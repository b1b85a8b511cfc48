---
argument_specs:
  main:
    short_description: Check the log against a saved checkpoint every five minutes
    description: Requires the token that the auditors playbook generates and installs on the nodes.
    options:
      replicad_auditor_keep:
        description: >-
          How long the cluster must retain each record, such as 400d. Empty leaves the host's value, which is initially
          forever.
        type: str
        default: ""
      replicad_auditor_erased:
        description: How many erasures have been reviewed. Empty leaves the host's value, which is initially 0.
        type: raw
        default: ""
      replicad_auditor_accept:
        description: What this run may change on a host that is already auditing. Pass it with -e, not in the inventory.
        type: list
        elements: str
        choices: [policy, keep, erased]
        default: []
      replicad_auditor_heartbeat_url:
        description: Secret URL to request after each successful check. Use a separate one for each host.
        type: str
        default: ""
      replicad_auditor_exporter:
        description: >-
          Whether to install prometheus-node-exporter, which reports the check's result on port 9100. Defaults to true if
          the replicad_scrapers group has a host.
        type: bool
