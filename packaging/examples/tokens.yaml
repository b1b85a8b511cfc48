# tokens.yaml: who may call, for `tokens_file` in the config. Owner root (or the daemon's user), mode 0640 at the most.
# Made by: replicad-cli tokens create NAME --role ROLE --file FILE. A reload (SIGHUP) takes it; what is withdrawn ends then.
#
#   name         the author of what is posted; several entries may have one name, while a new token follows an old one
#   roles        reader (list, tail, outcome, status), writer (post), admin (move the master; status),
#                monitor (metrics, status), node (replicate)
#   hash         of its token, as `tokens create` writes it; never the token itself. Or:
#   certificate  the DNS name in its client certificate. A node's own certificate needs no entry.
#   expires      ISO 8601, UTC; without it, never
#   rate         messages a second, and rate_bytes bytes a second, that the name may post; without it, the config's
principals:
  - name: shop
    roles: [writer]
    hash: sha256:0000000000000000000000000000000000000000000000000000000000000000 # nobody's
    expires: 2027-01-31T12:00:00Z
    rate: 1000
    rate_bytes: 10MiB
  - name: audit
    roles: [reader]
    certificate: audit.example.org
