---
argument_specs:
  main:
    short_description: Send the host's journal to a gateway with systemd-journal-upload
    description: The host needs no package of replicad. Its token must be in the fleet directory, and on the nodes.
    options:
      replicad_journal_url:
        description: >-
          URL of a gateway or of a load balancer, as https://HOST:PORT. Default is one of the gateways that have a certificate
          of the cluster's CA; each host always gets the same.
        type: str
      replicad_journal_stream:
        description: >-
          The stream of the host's entries, to which its token is limited. Set it in the inventory, for all hosts of the
          group replicad_journals or for none. By default the entries have no stream, and the token may write to all streams.
        type: str
      replicad_journal_ca:
        description: >-
          File on the controller with the CA that issued the certificate of that URL; empty for the public CAs that the host
          trusts. Default is the cluster's CA.
        type: str
