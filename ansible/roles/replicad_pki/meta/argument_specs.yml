---
argument_specs:
  main:
    short_description: Create or install the cluster's CA on the controller
    options:
      replicad_pki_dir:
        description: Directory on the controller for ca.crt and ca.key. Defaults to replicad_fleet_dir.
        type: path
      replicad_pki_ca_certificate:
        description: >-
          Path to the PEM CA certificates of your own PKI. If set, each host also needs replicad_tls_certificate and
          replicad_tls_key. By default, the role creates a CA.
        type: str
        default: ""
      replicad_pki_ca_name:
        description: Common name of the generated CA.
        type: str
      replicad_pki_ca_days:
        description: Validity period of the CA certificate, in days.
        type: int
        default: 3650
  renew:
    short_description: Run one stage of a CA rotation
    options:
      replicad_pki_ca_stage:
        description: >-
          The stage to run. After trust, the nodes trust both CAs. After issue, certificates come from the new CA. Finally,
          drop removes the old CA.
        type: str
        choices: [trust, issue, drop]
        required: true
      replicad_pki_installed:
        description: The nodes' current certificates, used to check that the stage will not lock out any node.
        type: list
        elements: dict
        required: true
        options:
          node:
            description: Name of the node.
            type: str
            required: true
          certificate:
            description: The node's certificate in PEM format.
            type: str
            required: true
