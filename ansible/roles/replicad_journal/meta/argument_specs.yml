---
argument_specs:
  main:
    short_description: Send the host's journal to a gateway with systemd-journal-upload
    description: No replicad packages are needed on the host. Its token must be in the fleet directory and installed on the nodes.
    options:
      replicad_journal_url:
        description: >-
          URL of a gateway or load balancer, as https://HOST:PORT. Defaults to one of the gateways whose certificate was
          issued by the cluster CA. A given host is always assigned the same gateway.
        type: str
      replicad_journal_stream:
        description: >-
          Stream in which to store the host's entries. The host's token is limited to this stream. Set it in the inventory
          for either all or none of the replicad_journals hosts. The default is `journal`. With false, entries belong to no
          stream, and the token can write to all streams.
        type: raw
      replicad_journal_unrestrained:
        description: Set this in the inventory to let the host keep writing at any rate when disk space is low.
        type: bool
      replicad_journal_intermittent:
        description: Set this in the inventory for a host that is often off, so that its silence does not cause a warning.
        type: bool
      replicad_journal_ca:
        description: >-
          Path on the controller to the CA certificate used to verify replicad_journal_url. Defaults to the cluster CA. If
          empty, the public CAs that the host trusts are used.
        type: str
      replicad_journal_resend:
        description: >-
          Upload the entire journal again, to recover entries that the cluster has lost. This also brings back erased
          entries that are no longer in the log. Pass it with -e, and never set it in the inventory.
        type: bool
        default: false
