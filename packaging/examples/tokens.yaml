# tokens.yaml lists the authorized principals; point `tokens_file` in the config to it. It must be owned by root or the
# daemon's user, with mode 0640 or stricter. Changes and revocations take effect on reload.
# Create it with: replicad-cli tokens create NAME --role ROLE --file FILE
#
#   name         stored as the author of the principal's records; entries may share a name, as during a token rotation
#   roles        reader (list, tail, outcome, status), writer (post), admin (change the master; status),
#                monitor (metrics, status), node (replicate)
#   hash         the token's hash, as written by `tokens create`; never the token itself
#   certificate  the DNS name in a client certificate, as an alternative to hash; node certificates do not need an entry
#   expires      ISO 8601, UTC; default: never
#   rate         maximum messages per second posted under this name; default: limits.principal_rate
#   rate_bytes   maximum bytes per second posted under this name; default: limits.principal_bytes
#   burst        how much of its unused rate limits this name can save up; default: 2s
#   unrestrained true accepts this name's posts even if they would soon fill a disk (docs/operate/disk-space.md)
#   intermittent true means that status does not warn if this sender or archiver falls silent (docs/operate/monitoring.md)
#   former_names the client's earlier names, whose posts it can retry (docs/operate/access.md); default: none
#   streams      limits a reader or writer to records whose IDs start with NAME: (docs/operate/streams.md);
#                1 to 32 names, where NAME.* matches all streams under NAME; default: all records
#   jwt          an issuer of read-only signed tokens, as an alternative to hash (docs/operate/signed-tokens.md)
principals:
  - name: shop
    roles: [writer]
    hash: sha256:0000000000000000000000000000000000000000000000000000000000000000 # a placeholder
    expires: 2027-01-31T12:00:00Z
    rate: 1000
    rate_bytes: 10MiB
    burst: 1m
    unrestrained: false
    intermittent: false
    former_names: [webshop]
    streams: [billing, "tenant.*"]
  - name: audit
    roles: [reader]
    certificate: audit.example.org
  - name: staff
    roles: [reader]
    jwt:
      issuer: https://login.example.org
      audience: replicad-prod
      jwks_url: https://login.example.org/keys
      groups: {billing-team: [billing]}
