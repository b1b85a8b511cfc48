"""All metrics of a node. The table in docs/operate/metrics.md is generated from this list.

Names and labels never change: dashboards and alerts use them. The names follow
https://prometheus.io/docs/practices/naming/.
"""

from __future__ import annotations

from replicad.process.metric import Metric

METRICS = (
    # the node
    Metric("build_info", "Always 1. The label has the release of replicad.", label="version"),
    Metric("node_info", "Always 1. The label has the name of this node.", label="name"),
    Metric("is_master", "1 if this node is the master, and has opened its epoch."),
    Metric("has_master", "1 if this node is the master, or hears one."),
    Metric("accepts_posts", "1 if a post with the default write concern can commit. Only on the master."),
    Metric("in_sync", "1 if this node has the log, and stores new records in time."),
    Metric("problem", "1 while this node has the problem, which it has found by itself.", label="reason"),
    Metric("epoch", "The highest epoch that this node has promised."),
    Metric("elections_total", "Campaigns of this node, also for a switchover or a promotion.", "counter"),
    Metric("master_changes_total", "Epochs that began while this node ran.", "counter"),
    Metric("event_loop_lag_seconds", "Delay of a timer of the event loop, measured four times a second.", "histogram"),
    Metric("audit_waiting_events", "Audit events of this node that are not in the log yet."),
    Metric("audit_dropped_total", "Audit events that this node has dropped because its queue was full.", "counter"),
    # replication
    Metric("log_records", "Records on this node's disk."),
    Metric("committed_records", "Records that this node knows to be committed."),
    Metric("voters", "Nodes with a vote."),
    Metric("spare_voters", "Voters that may still fail before posts stop; negative if they have. Only on the master."),
    Metric("worker_up", "1 if the worker answers and gets the log. Only on the master.", label="worker"),
    Metric(
        "worker_lag_records",
        "Records that the worker has not acknowledged. Only on a master that has reached it.",
        label="worker",
    ),
    Metric(
        "worker_lag_seconds",
        "How long the master has had the oldest record that the worker has not acknowledged. Only on the master.",
        label="worker",
    ),
    Metric("worker_window_bytes", "Bytes sent to the worker and not acknowledged. Only on the master.", label="worker"),
    Metric("window_limit_bytes", "Size of each worker's window. If it is full, the master sends no more."),
    # clients
    Metric("posts_total", "Messages that this node has answered, by the code of the answer.", "counter", "code"),
    Metric(
        "post_duration_seconds",
        "Time from the arrival of a message at the master to its answer.",
        "histogram",
        "write_concern",
    ),
    Metric("forwarding_failures_total", "Calls that this worker failed to forward to the master.", "counter"),
    Metric("checkpoints_total", "Checkpoints that this node has asked the voters to cosign.", "counter", "result"),
    Metric("queue_bytes", "Bytes of messages that wait for a batch. Only on the master."),
    Metric("queue_limit_bytes", "Size of the queue. If it is full, streams of posts wait."),
    Metric("connections", "Connections of clients that have open calls."),
    Metric("connections_limit", "The value of limits.connections."),
    Metric("sockets", "Open connections, with or without calls, of the gRPC port that has the most."),
    Metric("sockets_limit", "The value of limits.sockets, or less if the process may not open so many files."),
    Metric("limits_reached_total", "Times that a caller was refused, slowed or disconnected.", "counter", "limit"),
    Metric("authentication_failures_total", "Calls with a refused token or certificate.", "counter", "reason"),
    Metric("certificate_expiry_timestamp_seconds", "When this node's certificate or its CA expires. Only with TLS."),
    Metric(
        "archive_broken",
        "1 while the archiver reports a break that it cannot mend. Only on the master.",
        label="consumer",
    ),
    Metric("consumer_lag_records", "Records that wait for the consumer. Only on the master.", label="consumer"),
    Metric("consumer_lag_seconds", "Age of the first of these records. Only on the master.", label="consumer"),
    Metric(
        "consumer_warn_after_seconds", "The age from which the consumer is late. Only on the master.", label="consumer"
    ),
    # the disk
    Metric("sync_duration_seconds", "Time to write batches to disk and sync them.", "histogram"),
    Metric("written_bytes_total", "Bytes of batches that this node has stored.", "counter"),
    Metric("disk_stalled_seconds", "How long the current write has made no progress; 0 if there is none."),
    Metric("disk_free_bytes", "Free space on the file system of the data directory."),
    Metric("disk_reusable_bytes", "Space of dropped records within the log's file. New records use it first."),
    Metric("disk_size_bytes", "Size of the file system of the data directory."),
    Metric("disk_reserve_bytes", "The value of limits.disk_reserve: with less free space, the node stores no records."),
    Metric("disk_full", "1 if this node has no space for records."),
    Metric("damaged", "1 if this node has found damage on its disk that is not repaired yet."),
    Metric("begin_offset", "The oldest offset that this node keeps."),
    Metric("overdue_records", "Records that expired more than a day ago, and that retention has not dropped."),
    Metric("indexed_records", "Records in this node's search index. A search reads the other committed ones."),
    Metric("quarantined_records", "Records in this node's quarantine."),
    Metric("last_scrub_timestamp_seconds", "When the last complete scrub ended. Absent until one ends after a start."),
    Metric("scrub_interval_seconds", "The value of timeouts.scrub_interval. Absent if the scrub is turned off."),
    Metric("last_backup_timestamp_seconds", "When the last complete backup of this node began. Absent without one."),
)
