"""The replication protocol as pure state machines: no I/O, no clock, no randomness, no logging.

A node runs one state machine at a time:

* :class:`~replicad.core.master.Master` opens an epoch, assigns offsets to posts, and replicates and commits them.
* :class:`~replicad.core.worker.Worker` replicates the master's log and takes part in elections. Every node starts as a
  worker.

Every event first passes through :class:`~replicad.core.monitor.Monitor`, which watches the disk, links and clock.

The runtime calls ``step(event, now=..., wall_ms=...)`` and performs the returned effects in order. The Lead and Follow
effects replace the current state machine with a new one, initialized from disk.

Like a Raft term or a Paxos ballot, an epoch has at most one master. Before responding to a master, a node persists its
promise for that master's epoch, and it rejects all lower epochs from then on.

| area                    | modules                                                                    |
|-------------------------|----------------------------------------------------------------------------|
| shared                  | effects, messages, settings, local_log, election_rules, voters_text        |
| worker                  | worker, replica                                                            |
| elections               | election, poll, ranking                                                    |
| opening an epoch        | opening, fetching, common_prefix                                           |
| posts and reads         | admission, recent_ids, backlog, write_concern, read_index                  |
| storage and replication | master, pending_writes, replication, progress, size_history                |
| ending an epoch         | switchover, step_down, watchdog                                            |
| health                  | monitor, disk_watch, instances, rollback, fault_tolerance, health          |
"""
