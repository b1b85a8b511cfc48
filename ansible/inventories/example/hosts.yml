---
# Node names are the host names in this inventory: 1 to 64 characters from a-z 0-9 . _ -. ansible_host is the address
# for Ansible, the other nodes and the clients. If nodes and clients use another one, set replicad_address.
replicad:
  vars:
    ansible_python_interpreter: /usr/bin/python3
    # ansible_user: admin # who can use sudo; default is your own user name

    # Part of every signature: it cannot be changed later.
    replicad_cluster: example

    # Packages: your own apt repository and the file with its public key ...
    replicad_apt_uri: https://deb.example.org/
    replicad_apt_key: "{{ inventory_dir }}/replicad.asc"
    # ... or a directory with .deb files on this machine. Without either, the hosts' own package sources are used.
    # replicad_deb_dir: "{{ inventory_dir }}/packages"

    # Refuse posts while a majority of the nodes is unreachable.
    replicad_min_nodes: majority

    # Record in the log who has read it, and who changed the cluster.
    replicad_audit_events: [master, nodes, keys, tokens, logins, reads]

    # Clients and their roles. `replicad-cli tokens create` prints an entry, and the playbook tokens applies it. The
    # principal operator always exists: its token is in fleet/operator.token.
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

# Optional: hosts that run Prometheus. See "Monitoring" in README.md.
# replicad_scrapers:
#   hosts:
#     prometheus-1: {ansible_host: prometheus-1.example.org}

# Optional: hosts that send their journals to a gateway. See "Journals" in README.md.
# replicad_journals:
#   vars:
#     replicad_journal_stream: journal
#   hosts:
#     web-1: {ansible_host: web-1.example.org}
