"""The replication protocol as pure state machines: no I/O, no clock, no randomness, no logging.

A node runs one machine at a time:

* :class:`~replicad.core.master.Master` opens an epoch, gives posts their offsets, replicates them and commits them.
* :class:`~replicad.core.worker.Worker` copies the log of one master, and takes part in the election of the next.
  Every node starts as a worker.

:class:`~replicad.core.monitor.Monitor` sees each event first. It watches the disk, the links and the clock.

The runtime calls ``step(event, now=..., wall_ms=...)`` and performs the effects that it returns, in their order. The
effects Lead and Follow replace the machine by another one, which starts from what is on disk.

An *epoch* is a term in Raft and a ballot in Paxos: it has one master at most. A node promises an epoch to a master, on
disk, before it answers that master, and refuses every lower epoch from then on.

| part                      | modules                                                                |
|---------------------------|------------------------------------------------------------------------|
| shared                    | effects, messages, settings, ownlog, election_rules, voters_text       |
| a worker                  | worker, replica                                                        |
| choosing a master         | election, poll, ranking                                                |
| the beginning of an epoch | opening, fetching, common_prefix                                       |
| posts and reads           | admission, recent_ids, backlog, shares, write_concern, read_index      |
| storing and replicating   | master, pending_writes, replication, progress, growth                  |
| the end of an epoch       | switchover, giving_way, watchdog                                       |
| health                    | monitor, disk_watch, instances, health                                 |
"""
