"""The catalogue of events that the daemon logs: the journal's MESSAGE_ID for each, and its meaning for the man page.

Operators search and alert by these ids (``journalctl MESSAGE_ID=...``), so an id never changes after a release.

A word in capitals, such as PEER, is a field of the event. The glossary in docs/understand/architecture.md has the
terms.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class EventKind:
    """A kind of event. Its id was created as in sd-id128(3)."""

    message_id: str
    meaning: str
    repeats: bool = False  # peers or clients can cause it any number of times: the log limits it


EVENTS: dict[str, EventKind] = {
    "starting": EventKind("5a93c9359abb467ca40e007d46eac1a0", "The node has read its log from disk and starts."),
    "uvloop_missing": EventKind(
        "a591b01e39c240b58576282708d8c1b2", "uvloop is not installed; the node uses the slower asyncio event loop."
    ),
    "listening": EventKind("b2a2d66e959d428db4eacfa49da586cb", "The node accepts calls at its address."),
    "listening_on_loopback": EventKind(
        "2687bdf90bcd4c42a60ba4d68ad05beb",
        "The node listens on a loopback address, although other nodes are on other hosts.",
    ),
    "open": EventKind("f9a9f6db87e24c5ebd9363510a7a89fa", "The master has opened its epoch and accepts posts."),
    "read-only": EventKind(
        "3f8ea3e672c6491a8ad9c490ced84de5",
        "The master's disk is full. It refuses posts and serves reads until there is free space again.",
    ),
    "deposed": EventKind(
        "90d13f61878941ee8249bdaeabe7f7f6",
        "This node is not the master any more: another node has a higher epoch, or it has lost the majority of the"
        " voters. It accepts no more posts.",
    ),
    "campaign_started": EventKind(
        "a9739937ca0e4b87b4ed5ad7df0929e0",
        "A majority of the voters hears no master, and this node tries to become the master.",
    ),
    "no_majority": EventKind(
        "cb103f799f54412eacab835dc685b63d",
        "The master has not heard from a majority of the voters, and becomes a worker.",
    ),
    "leadership_abandoned": EventKind(
        "3c9465e869ba4db69d62757cf784801a",
        "The node gives up a promotion, a switchover or its epoch; the text has the reason.",
    ),
    "failover_blocked": EventKind(
        "dd5e4174c0014378a2758c7270dbf86f",
        "The node hears no master and cannot become it; the text says why, and what to do.",
    ),
    "process_paused": EventKind(
        "3023f41489554fbcbe4009bdf2382724",
        "The process did not run for a while. A master that pauses for too long is replaced.",
    ),
    "automatic_switchover": EventKind(
        "6797587766e648f9a05a9dd8c52c04b6", "The master starts a switchover, because it stops or its disk is full."
    ),
    "giving_way": EventKind(
        "0d46d1a10a594b70bb0ee10351222d05",
        "The master has a fault that another node does not have, and hands over or steps down.",
    ),
    "disk_slow": EventKind(
        "f1651df2178d454eae7064c96ef2fae5",
        "Small synced writes to the disk of the data directory take more than a second.",
        repeats=True,
    ),
    "disk_stalled": EventKind(
        "02c4438022ad40c88317fff373836986",
        "A small synced write to the disk of the data directory takes five seconds or more, or fails.",
        repeats=True,
    ),
    "certificate_expired": EventKind(
        "42e9fd6ecff54dc0b018aff6ce43f0c0", "The certificate of this node has expired, so nobody can connect to it."
    ),
    "not_callable": EventKind(
        "157f5f9874e840438dc07571cc96227f",
        "So many voters cannot call this node that it cannot serve as the master.",
        repeats=True,
    ),
    "client_port_closed": EventKind(
        "d4a433646f1b4bcb97e66ba8b2ea483d", "Other nodes can no longer connect to the port for clients.", repeats=True
    ),
    "link_down": EventKind(
        "0b5ed2e33bef4693b061bd8189375f39", "This node cannot call another node that runs.", repeats=True
    ),
    "settings_differ": EventKind(
        "de3f85eb2b594c11bbb74b6fde65affa",
        "Settings that must be equal on all nodes differ on this one; the text names them.",
        repeats=True,
    ),
    "clock_differs": EventKind(
        "fcdfe90caa854216b09c524743268082",
        "This node's clock differs from those of the other nodes by more than a second.",
        repeats=True,
    ),
    "clock_jumped": EventKind(
        "f6fc22dd0b634893a3d1aa65fc37d889",
        "This host's clock has jumped by a minute or more. A master gives its time to new records.",
    ),
    "not_listed": EventKind(
        "4b5703eff83c4503bd5f5f58b9e8a262", "This node is new, and the configs of other nodes do not list it yet."
    ),
    "retention_waits": EventKind(
        "f720d3535ded48c398b359cbd39af6f3", "Retention is late, or waits for a consumer that does not exist."
    ),
    "index_behind": EventKind(
        "6219ce3955704c2b8132a7a0cde0bd08", "The search index lacks many records, and does not catch up."
    ),
    "problem_ended": EventKind(
        "089c1b4827c9443d929c620cfba9430c",
        "The problem that the node has logged as the event REASON has ended.",
        repeats=True,
    ),
    "worker_behind": EventKind(
        "3f438e77357242fc9835a8e73f0744a3",
        "A worker has not stored a record for five seconds, and counts for no majority.",
        repeats=True,
    ),
    "worker_caught_up": EventKind(
        "d6aa009d3d7a403ead1f23c20e5e53d1", "A worker that was five seconds or more behind has caught up.", repeats=True
    ),
    "partial": EventKind(
        "d8bc8f2519a14175bbfbce2f390426d1",
        "The node's disk is new or restored. It counts in no majority until it is in sync.",
    ),
    "whole": EventKind(
        "5d663ef54cc841ffa848345a84658d4b", "A node with a new or restored disk is in sync, and counts from now on."
    ),
    "worker_lost_records": EventKind(
        "04dc82fedb94434480b99ddad0312dd8",
        "A worker has fewer records than it had acknowledged: its data directory was emptied or replaced.",
    ),
    "another_instance": EventKind(
        "b99cec95c0644f4f9005f10965e95aed",
        "Two processes run under one node's name. The younger one stops, and does not start again.",
    ),
    "removed": EventKind(
        "46b76ac4fbb443ed98b39a5e8b022151", "The other nodes no longer have this node in their configs. It stops."
    ),
    "handing-over": EventKind(
        "0711e4dd20764860a47d3dc98162ac06",
        "A switchover has begun: the master accepts no posts until another node is the master.",
    ),
    "takeover_requested": EventKind("347315c87a0743feb400b613811aba1f", "The master asks this worker to take over."),
    "promote": EventKind("30bc375fb6ea43f89a440d8a46326aed", "An operator, PRINCIPAL, has run promote on this node."),
    "switchover": EventKind(
        "a91384d9d925427b9672c879adebd21a", "An operator, PRINCIPAL, has started a switchover to another node."
    ),
    "following": EventKind("c966c1d8d25445d6ba59a70484fe2772", "A worker has joined the master PEER.", repeats=True),
    "worker_replicating": EventKind(
        "eb12d804128e47428b6869c4b624e3d1",
        "A worker replicates the master's log: their logs agree up to SIZE.",
        repeats=True,
    ),
    "unreachable": EventKind(
        "240c975c641b4c6e874973228d25bc9e",
        "The master can't connect to a worker, and keeps trying. It is logged again only if the reason changes.",
        repeats=True,
    ),
    "peer_lost": EventKind("4089fc6336dd4297b77492837b325d64", "The connection to a peer has ended.", repeats=True),
    "suspected": EventKind(
        "f8e298191c6c436e9ee25b50cbaf26fd", "A peer has sent nothing for longer than timeouts.suspect.", repeats=True
    ),
    "refused": EventKind(
        "7288e90055d4435d87197a58a1da77c1",
        "A peer, or data that it sent, failed a check; REASON names the check. The log was not changed.",
        repeats=True,
    ),
    "wrong_peer_address": EventKind(
        "c8ff257ca76b4814b094195fa35cb88e", "A peer's address in the config belongs to another node.", repeats=True
    ),
    "rolled_back": EventKind(
        "09ac1727fa27459ea12b502938525876",
        "The node's disk was restored from a snapshot or a copy. It counts in no majority until it is in sync.",
    ),
    "fork": EventKind(
        "de26dd3ac50741cc996011d2d6f00db8",
        "The logs of two nodes differ in committed records. Do not delete either data directory.",
        repeats=True,
    ),
    "fetch_abandoned": EventKind(
        "55e6378db9e249e0bb5997deae23d1cc",
        "A new master continues without the records of a peer that does not send them. None is committed.",
    ),
    "fetch": EventKind(
        "0361916c23d34f7cb5ece5e92bf64bdb",
        "A new master fetches the end of the log from a peer that has more records.",
        repeats=True,
    ),
    "unknown_voters": EventKind(
        "5c0f8e3b7d6a4b0f9a2e6d41c7b89f35",
        "A new master can't open its epoch: its log names voters that its config does not have.",
    ),
    "truncation_requested": EventKind(
        "857891521e984a49a2f30c7af2fd9353",
        "A worker has records that the master lacks and that are not known to be committed. They go to quarantine.",
        repeats=True,
    ),
    "quarantined": EventKind(
        "412426a79bcf409b9355ba15f34d0664",
        "Records that are not known to be committed were moved to the directory quarantine in the data directory.",
    ),
    "reloaded": EventKind(
        "e18e2101b978416e9dd7f62a3a6bb489", "A reload has applied the settings that can change without a restart."
    ),
    "needs_restart": EventKind(
        "b3cc07fe79df47b98ae044ceb1ab3292", "The reloaded config changes KEY, which takes effect only after a restart."
    ),
    "data_loss_accepted": EventKind(
        "701bbab7f5624bc2a8f2e1658649a7bb",
        "A master opens its epoch without a quorum of earlier voters, because an operator ran promote"
        " with --accept-data-loss.",
    ),
    "damaged": EventKind(
        "2a3053aeb5264c8dbcf7b377ba1ab15f", "The data on disk at OFFSET is damaged. The node does not serve it."
    ),
    "repaired": EventKind(
        "fa60bff52f9a464da285545414a43d88",
        "RECORDS damaged records from OFFSET on were replaced by a verified copy, or BUCKETS of the index of ids were "
        "rebuilt.",
    ),
    "duplicate_id": EventKind(
        "5c963a86efec477f893ee4c3527b2792",
        "The scrub has found that the record at OFFSET has the id of an earlier one. A master must never accept that.",
        repeats=True,
    ),
    "not_repaired": EventKind(
        "59cae9baae2d4107add11bd7d25b89bb",
        "The damaged data at OFFSET can't be repaired now. The node tries again.",
        repeats=True,
    ),
    "scrubbed": EventKind("38a135fef7464d3c9f844909121ffea2", "A complete scrub has found FAULTS errors."),
    "scrub_aborted": EventKind(
        "7b54b7f442f843758c73a497703301bb", "A scrub stopped at damaged data and did not read the rest of the log."
    ),
    "cannot_become_master": EventKind(
        "5639316dae594f8dbfb16ae5c72c46d3",
        "This node should have become the master, but its log is damaged or its disk is full.",
    ),
    "disk_full": EventKind(
        "56ac83eb2b0e452aa70d212dcb083abf",
        "The node's disk is full, so it can't become the master, or can't open its epoch. It tries again.",
        repeats=True,
    ),
    "checkpoint_blocked": EventKind(
        "f167fa0177d74a8baff0ce89823e51a2",
        "Another program keeps a long read transaction open on the database, so its write-ahead log only grows.",
    ),
    "wrong_cosignature": EventKind(
        "a60c12568ff840e78485371e191b98c8", "A node has cosigned another log, or with an unknown key.", repeats=True
    ),
    "no_file_descriptors": EventKind(
        "cda3b37fb9ab42458c772ad21ee35b9c",
        "The process has no free file descriptor, so it accepts no new connections.",
        repeats=True,
    ),
    "reload_refused": EventKind(
        "cf629b2b7ced444fa19bced7b05fc8cd", "The new config has an error. The node keeps all of its old settings."
    ),
    "rekeyed": EventKind(
        "d09f7f84381547b7b4f83a58f9d4e210",
        "A reload found a new key in the key file. The node now signs with KEY_ID instead of FORMER_KEY_ID.",
    ),
    "key_refused": EventKind(
        "0a16372103cf44568829f0a003eb0a92",
        "The key in the key file is not in the reloaded config. The node still signs with KEY_ID.",
    ),
    "missing_key": EventKind(
        "44ed0f7cc3ae4cc6bb4443f620d0a8be",
        "The config lacks a key that has signed this node's log. The text has the lines to add.",
    ),
    "audit_delayed": EventKind(
        "9f83ebf819df4ac5a6e420ca29cbf50d",
        "The master PEER does not accept this node's audit events. They wait, and the node keeps trying.",
        repeats=True,
    ),
    "audit_dropped": EventKind(
        "18fc1bd00aa54c91b10e83cfd0eeba6a",
        "The queue of audit events is full. The node drops new events, and records their number later.",
        repeats=True,
    ),
    "audit_file_error": EventKind(
        "a3fdb7c5a3194558bf97f4c3cba19ec1",
        "The file with the waiting audit events can't be read or written. Auditing goes on without it.",
        repeats=True,
    ),
    "call_failed": EventKind(
        "0ab05fb2786b452daab5ffa0953bf14c", "A call failed because of a bug in replicad. The client got error 500."
    ),
    "authentication_disabled": EventKind(
        "05c133a63b234569918d4c039973ea9d",
        "Neither tokens_file nor AUTH_TOKEN is set, so every program on this machine can use the node.",
    ),
    "no_client_credentials": EventKind(
        "6710b3997c8e4c5bbb5c025a0e6055aa",
        "TLS is on, but neither tokens_file nor AUTH_TOKEN is set, so no client can use the node, even"
        " with a certificate.",
    ),
    "short_token": EventKind("281b51a08269490f98ab0ba42fe23380", "AUTH_TOKEN is short enough to be guessed."),
    "unauthorized": EventKind(
        "d07abb1fb4e14f94b08d87eecd517263",
        "A call was refused because of its token or certificate; REASON is missing, wrong, unknown,"
        " expired or revoked.",
        repeats=True,
    ),
    "call_ended": EventKind(
        "4a62add0d4ee44258782b0bd4792472d",
        "The node ended an open stream because its token was revoked, has expired or has lost the role.",
        repeats=True,
    ),
    "limit_reached": EventKind(
        "28b0688ff05b477294164665bf0e1368",
        "A caller was refused, slowed or disconnected. It is PRINCIPAL, or the address PEER; REASON names the limit.",
        repeats=True,
    ),
    "stalled": EventKind(
        "8854e5895baa4a7da4e9207e0f0ca834",
        "The node ended a stream because its client read nothing from it for a minute.",
        repeats=True,
    ),
    "certificate_reloaded": EventKind(
        "4a4019c179564bba93d0493f40afd887", "The node now uses a new certificate, key or CA bundle."
    ),
    "certificate_refused": EventKind(
        "613ceaf1c161497ca616db4d278d367f",
        "The new files of the config section tls have an error. The node keeps the old certificate.",
        repeats=True,
    ),
    "certificate_expiry": EventKind(
        "cd9235aa774c421082f917ddb26304cc", "The certificate, or a CA that issued it, expires soon or has expired."
    ),
    "waiting_for_port": EventKind(
        "647f1dfaf6e14aa7873447c2f1893226", "The node waits to start: an outgoing connection holds one of its ports."
    ),
    "waiting_for_certificate": EventKind(
        "eab29fe0f160464fa513207e24f2ed80",
        "The node waits to start: by this host's clock its certificate is not valid yet, or has expired.",
    ),
    "not_started": EventKind("4bda738a035a4705bc4fabac86cdc44f", "The node did not start; the text has the reason."),
    "fatal": EventKind(
        "3ab4dafe490c485facc6400d0b330cb1", "The node stops because of an error that it can't continue after."
    ),
    "stopping": EventKind("98635a641d4d4ba28b4d7553e51e8da1", "The node is stopping."),
    "stopped": EventKind("aeb7613a70c74f5396598336a1812e02", "The node has stopped and closed its log."),
    "dropped": EventKind(
        "2aff635b2c9a402894a3b25699e5b73c",
        "Retention has dropped RECORDS records. The log now begins at the offset BEGIN.",
    ),
    "swept": EventKind(
        "8a150b7b65734ade9c6b4143b0dab9d3",
        "The dropped records are deleted from the file, and new ones reuse their space.",
    ),
    "base_sent": EventKind(
        "69592a12f9ec416a9f2452100ca23ff9",
        "PEER lacks records that the master has dropped, and gets the log from its begin on.",
        repeats=True,
    ),
    "base_stored": EventKind(
        "906324e7776d4b9093d56c2c781e0cd0", "This node has replaced its log by one that begins where the master's does."
    ),
    "index_failed": EventKind(
        "b3f47d20c9a1468e8e05d6a27c51f9b4",
        "A file of the search index is damaged or cannot be written. Searches are slower until it is built again.",
        repeats=True,
    ),
    "gateway_connected": EventKind(
        "90ae6e5a7a6e4a348ab3c689a2929f26", "The gateway has connected to the node at PEER.", repeats=True
    ),
    "gateway_disconnected": EventKind(
        "a847a2a64dbb41d39fb351bfe6b1f981",
        "The gateway has no connection to the node at PEER, and keeps trying. It uses the other nodes.",
        repeats=True,
    ),
    "no_id_key": EventKind(
        "92fe60a04f4344c9ae8e6e229a5a4de5",
        "The gateway has no id key, so the id of an event from a source confirms a guess of its content.",
    ),
    "gateway_full": EventKind(
        "5f25f5034554497d8533848e90cd0d4a",
        "The gateway closed a new connection from PEER: that address, or all together, have too many.",
        repeats=True,
    ),
    "source_refused": EventKind(
        "6d0b1c5e83a74f0e9b52c7d41a9e3f68",
        "The gateway refused a request of the sender at PEER. SOURCE names the route, and REASON the cause.",
        repeats=True,
    ),
    "source_unrecognized": EventKind(
        "8beab7ba66e4447c9f340797e0c49f94",
        "The gateway stored entries of the sender at PEER that it did not recognize as events.",
        repeats=True,
    ),
    "library": EventKind(
        "e63f6aa06a8c410695e25d01c962e8af", "A library has logged a warning or an error; LOGGER is its name."
    ),
}
