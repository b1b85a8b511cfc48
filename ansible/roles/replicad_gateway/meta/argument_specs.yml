---
argument_specs:
  main:
    short_description: Install and configure the HTTP gateway
    description: >-
      Also takes these variables of the role replicad: those for packages, replicad_address, replicad_fleet_dir, and
      the payload in replicad_limits.
    options:
      replicad_gateway_listen_address:
        description: Address on which the gateway listens.
        type: str
        default: 0.0.0.0
      replicad_gateway_port:
        description: Port on which the gateway listens, 1024 or higher.
        type: int
        default: 8443
      replicad_gateway_tls_certificate:
        description: >-
          File on the controller with your own certificate and its chain in PEM. Without it, the cluster's CA issues
          a certificate.
        type: str
        default: ""
      replicad_gateway_tls_key:
        description: File on the controller with the key of replicad_gateway_tls_certificate.
        type: str
        default: ""
      replicad_gateway_tls_names:
        description: Names and addresses for the issued certificate, in addition to replicad_address.
        type: list
        elements: str
        default: []
      replicad_gateway_plain_http:
        description: Listen without TLS. Use this only behind a proxy, because the callers send their tokens.
        type: bool
        default: false
      replicad_gateway_trusted_proxies:
        description: Networks of the proxies whose header X-Forwarded-For the gateway believes.
        type: list
        elements: str
        default: []
