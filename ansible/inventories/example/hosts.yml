---
# Inventory host names become node names, so they must be 1 to 64 characters from a-z 0-9 . _ -. Ansible, the other
# nodes and clients all connect to ansible_host. If nodes and clients need a different address, set replicad_address.
replicad:
  vars:
    ansible_python_interpreter: /usr/bin/python3
    # ansible_user: admin # must be able to use sudo; defaults to your own user name

    # The cluster name is part of every signature, so it cannot be changed later.
    replicad_cluster: example

    # Install the packages from your own apt repository, verified with its public key ...
    replicad_apt_uri: https://deb.example.org/
    replicad_apt_key: "{{ inventory_dir }}/replicad.asc"
    # ... or from a directory of .deb files on this machine. If neither is set, the hosts' apt sources are used.
    # replicad_deb_dir: "{{ inventory_dir }}/packages"

    # Reject posts while a majority of the nodes is unreachable.
    replicad_min_nodes: majority

    # Record who reads the log and who changes the cluster.
    replicad_audit_events: [master, nodes, keys, tokens, logins, reads]

    # Have an outside authority timestamp the log, so that even root on the nodes cannot rewrite it undetected. Replace
    # the placeholder, and save the authority's root certificate as tsa.pem; see docs/operate/timestamps.md.
    replicad_timestamp_urls: [http://tsa.example.org]
    replicad_timestamp_ca_file: "{{ inventory_dir }}/tsa.pem"

    # Clients and their roles. Generate an entry with `replicad-cli tokens create` and apply it with the `tokens`
    # playbook. The `operator` principal always exists, and its token is stored in fleet/operator.token.
    # replicad_tokens:
    #   - {name: shop, roles: [writer], hash: "sha256:..."}
    #   - {name: anna, roles: [reader], streams: [billing], hash: "sha256:..."} # reads only this stream
  children:
    replicad_master:
      hosts:
        node-1: {ansible_host: node-1.example.org}
    replicad_workers:
      hosts:
        node-2: {ansible_host: node-2.example.org}
        node-3: {ansible_host: node-3.example.org}

# Optional: hosts that run the HTTP gateway on port 8443.
# replicad_gateways:
#   hosts:
#     node-2:

# Optional: hosts that archive the log as Parquet files. See "Archive" in README.md.
# replicad_archivers:
#   hosts:
#     node-3:

# Optional: hosts that check the log for rewrites. See "Add an auditor host" in docs/operate/fleet.md.
# replicad_auditors:
#   hosts:
#     audit-1: {ansible_host: audit-1.example.org}

# Optional: hosts that run Prometheus. See "Monitoring" in README.md.
# replicad_scrapers:
#   hosts:
#     prometheus-1: {ansible_host: prometheus-1.example.org}

# Optional: hosts that send their journals to a gateway. See "Journals" in README.md.
# replicad_journals:
#   hosts:
#     web-1: {ansible_host: web-1.example.org}
