"""Internal timeouts and limits that tests need to override on real nodes.

These are not config keys because operators have no reason to change them. Tests pass their own values to
:func:`replicad.__main__.main` to avoid waiting for minutes or sending megabytes. Values that no test overrides are
constants next to the code that uses them.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class Tuning:
    """Tunable values, available to components as ``live.tuning``. Installed nodes always use the defaults."""

    # --- startup and shutdown ---
    #: Maximum wait for a master before signaling readiness, because booting must not depend on other hosts.
    ready_s: float = 3.0
    #: Shutdown budget for the switchover and in-flight requests. Leaves time to close the store within 10 s.
    stop_s: float = 8.0
    #: A write that takes longer is considered hung, and the node stops extending systemd's start or stop timeout.
    hung_write_s: float = 30.0

    # --- warnings ---
    #: Off in most tests, whose results must not depend on how full the developer's disk is.
    reports_low_disk: bool = True
    #: Log lines allowed per event, peer and reason before rate limiting starts.
    log_burst: int = 10
    #: Minimum wall clock jump to report. NTP does not step the clock of a running host this far.
    clock_jump_s: float = 60.0

    # --- connections and requests ---
    #: Connection setup timeout, including TLS. Allows several round trips on a poor link.
    handshake_s: float = 10.0
    #: Timeout for receiving a request. Allows the maximum payload of 64 MiB at 30 Mbit/s.
    request_s: float = 20.0
    #: A client that stops reading for this long is disconnected. Allows time to resume a paused terminal.
    stalled_client_s: float = 60.0
    #: Pings that arrive closer together than this count as strikes. Nodes and our clients ping every 10 s.
    ping_interval_s: float = 5.0
    #: A connection is closed when it exceeds this many strikes.
    ping_strikes: int = 5
    #: Concurrent requests per unauthenticated method. A burst of health checks is accepted in large batches.
    anonymous_calls: int = 512
    #: Maximum backoff between attempts to connect to a peer.
    reconnect_max_s: float = 5.0

    # --- failed logins ---
    #: Failures per address before responses are delayed. A client may restart a few times with an old token.
    auth_failures: int = 10
    #: Concurrent delayed responses per address. At the maximum delay, this allows 13 guesses per second.
    auth_waiting: int = 64
    #: Initial response delay, doubled after each further failure.
    auth_first_delay_s: float = 0.1
    #: Maximum response delay.
    auth_delay_s: float = 5.0
    #: Interval between refreshes of an issuer's published keys, and thus how long a withdrawn key stays valid.
    issuer_refresh_s: float = 600.0
    #: The same after a failure, and the minimum between two refreshes that unknown keys cause.
    issuer_retry_s: float = 60.0

    # --- posts ---
    #: The amount by which a client frame's combined payloads may exceed the maximum payload size.
    frame_bytes: int = 4 << 20
    #: Maximum number of posts awaiting a response, or None to use the master state machine's limit.
    waiting_posts: int | None = None
    #: The burst allowed by rate limits, in seconds at the full rate. A client that posts once per second can thus be a
    #: second late without being rejected.
    burst_s: float = 2.0
    #: Timeout for a majority to store an internal record. The master also waits for these records at shutdown.
    own_commit_s: float = 2.0

    # --- reads ---
    #: Approximate size of the chunks in which records are read from disk for a client.
    read_bytes: int = 1 << 20
    #: How long a read waits for a required record, and for a majority to confirm the master.
    read_wait_s: float = 30.0
    #: How long a confirmed read waits for a silent master or majority. Clients allow more for an attempt by default.
    confirm_s: float = 2.0
    #: How long a worker then waits for the records, before it leaves the read to the master.
    catch_up_wait_s: float = 0.5

    # --- proofs ---
    #: Maximum interval between the starts of cosigning rounds while callers are waiting. Cheap rounds repeat sooner.
    cosign_every_s: float = 0.1
    #: Maximum age at which a checkpoint is considered current. It attests to the log size as of its timestamp.
    checkpoint_fresh_s: float = 1.0

    # --- outside timestamps ---
    #: Interval between tokens. Auditors accept three times as much by default.
    timestamp_every_s: float = 300.0
    #: Retry delay after all authorities have failed. Some authorities ask for 15 s between requests.
    timestamp_retry_s: float = 30.0
    #: Total timeout for one request.
    timestamp_request_s: float = 10.0
    #: Age of the newest token at which the master warns, which leaves five minutes to prevent a gap.
    timestamp_overdue_s: float = 600.0

    # --- consumers ---
    #: Delay per commit, so that a consumer's owner, who needs only the reader role, cannot fill the disk.
    consumer_pace_s: float = 0.1

    # --- silent senders and archivers ---
    #: Silence at which a sender is reported. Senders log a mark every five minutes.
    sender_silent_s: float = 1800.0
    #: Time without success at which an archiver is reported. Archivers report every minute.
    archiver_down_s: float = 900.0
    #: Interval at which sightings are shared and saved, and thus the history that a crash can lose.
    sightings_share_s: float = 10.0

    # --- search ---
    #: Maximum number of records in a split of the search index. Read only at startup.
    index_split_records: int = 1 << 17
    #: Number of term processes, or None to derive it from the available CPUs and memory.
    index_processes: int | None = None
    #: Batches of fewer steps do not use term processes. Read only at startup.
    index_parallel_steps: int = 4
    #: A query process is killed if it sends no heartbeat for this long, which leaves time for a retry within a
    #: client's default timeout. Read only at startup.
    search_hang_s: float = 7.0
    #: How long the failure of a search process is reported as a problem.
    search_failed_s: float = 90.0
    #: Polling interval for new records to index.
    index_idle_s: float = 1.0
    #: Retry delay after a failed index write.
    index_failed_s: float = 60.0
    #: Number of records by which the index may lag under sustained load. Every search must scan these records.
    index_lag_records: int = 100_000

    # --- audit ---
    #: Maximum number of events queued for the master, typically 200 bytes each. Enough for a change to every entry in a
    #: maximum-size config and tokens file. Read only at startup.
    audit_queue_events: int = 1024
    #: Rejected logins produce at most one record per interval, so that attackers cannot fill the disk.
    audit_logins_s: float = 60.0
    #: A new kind of read is recorded within this interval. Each token produces at most one record per interval.
    audit_reads_s: float = 10.0
    #: Interval between records for a token that only repeats earlier reads.
    audit_known_reads_s: float = 600.0
    #: Timeout for connecting to the master, and for its response.
    audit_call_s: float = 10.0
    #: Initial retry delay, doubled after each failed request to the same master.
    audit_retry_s: float = 0.2
    #: Maximum retry delay.
    audit_retry_max_s: float = 30.0
    #: How long shutdown waits for queued events to reach the log. The remainder are sent after the next startup.
    audit_flush_s: float = 1.0

    # --- retention ---
    #: Real milliseconds per second of ``retention.keep``. Tests lower this to make records expire quickly.
    retention_ms_per_s: float = 1000
    #: Polling interval for the clock and the log.
    retention_check_s: float = 1.0
    #: Wall clock interval between marks, the log size samples from which record ages are derived. A clock that gains
    #: more than this between two marks is considered to have jumped.
    retention_mark_s: float = 3600.0
    #: Minimum interval between retention records.
    retention_propose_s: float = 600.0
    #: How long a node blocks deletion after its clock jumps, to allow an incorrect time to be fixed.
    retention_settle_s: float = 600.0
    #: Expired records are reported if they have not been deleted within this time.
    retention_overdue_s: float = 86_400.0

    # --- the metrics port ---
    #: Timeout for the TLS handshake, the request and the response.
    http_timeout_s: float = 5.0
    #: The event loop is considered hung if it does not respond within this time. Probes often time out after 5 s.
    loop_response_s: float = 4.0
