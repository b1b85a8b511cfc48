"""The ``replicad`` daemon, which runs on every node as the master or as a worker.

Each package imports only those below it:

- ``daemon``: startup, reload and shutdown. It reports readiness with the sd_notify code in process/systemd.py.
- ``services``: one module or package for each feature, such as posts, reads, search and retention.
- ``transport``: the gRPC server, TLS, authentication, limits and the connections between nodes.
- ``node``: the runtime, which feeds events to :mod:`replicad.core` and performs its effects.

The server imports the foundation, and the libraries for serving requests: ``search``, ``query``, ``wire``, ``net``,
``security`` and ``config``. It imports no other program, and is not a user of ``client``, ``ingest`` or ``auditor``.

Start with daemon/run.py. Then follow a post from services/post/service.py through node/runtime.py to
``Posts.reached`` in core/admission.py, which acknowledges it.
"""
