"""The catalog of log events, with each event's journal MESSAGE_ID and its description for the man page.

Operators search and alert on these IDs (``journalctl MESSAGE_ID=...``), so an ID must never change once released.

Uppercase words in the descriptions, such as PEER, refer to the event's fields.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class EventKind:
    """An event type. Its message ID is generated as described in sd-id128(3)."""

    message_id: str
    meaning: str
    repeats: bool = False  # rate-limited, because peers or clients can trigger it arbitrarily often


EVENTS: dict[str, EventKind] = {
    "starting": EventKind("5a93c9359abb467ca40e007d46eac1a0", "The node has loaded its log from disk and is starting."),
    "uvloop_missing": EventKind(
        "a591b01e39c240b58576282708d8c1b2", "uvloop is not installed; the node uses the slower asyncio event loop."
    ),
    "listening": EventKind("b2a2d66e959d428db4eacfa49da586cb", "The node is accepting requests on its listen address."),
    "listening_on_loopback": EventKind(
        "2687bdf90bcd4c42a60ba4d68ad05beb",
        "The node is listening on a loopback address even though its peers are on other hosts.",
    ),
    "open": EventKind("f9a9f6db87e24c5ebd9363510a7a89fa", "The master is active in its epoch and is accepting posts."),
    "read-only": EventKind(
        "3f8ea3e672c6491a8ad9c490ced84de5",
        "The master's disk is full. It continues to serve reads, but rejects posts until space is freed.",
    ),
    "deposed": EventKind(
        "90d13f61878941ee8249bdaeabe7f7f6",
        "This node is no longer the master and has stopped accepting posts, because another node has a higher epoch or"
        " because it lost its majority.",
    ),
    "campaign_started": EventKind(
        "a9739937ca0e4b87b4ed5ad7df0929e0",
        "A majority of voters has lost contact with the master, so this node is campaigning to replace it.",
    ),
    "no_majority": EventKind(
        "cb103f799f54412eacab835dc685b63d",
        "The master has lost contact with a majority of voters and is stepping down.",
    ),
    "leadership_abandoned": EventKind(
        "3c9465e869ba4db69d62757cf784801a",
        "The node abandoned a promotion, a switchover or its epoch. The message explains why.",
    ),
    "failover_blocked": EventKind(
        "dd5e4174c0014378a2758c7270dbf86f",
        "The node has no contact with a master and cannot become master. The message gives the reason and a remedy.",
    ),
    "process_paused": EventKind(
        "3023f41489554fbcbe4009bdf2382724",
        "The process was paused. A master that pauses for too long is replaced.",
    ),
    "automatic_switchover": EventKind(
        "6797587766e648f9a05a9dd8c52c04b6",
        "The master is starting a switchover because it is shutting down or its disk is full or nearly full.",
    ),
    "giving_way": EventKind(
        "0d46d1a10a594b70bb0ee10351222d05",
        "The master is handing over or stepping down because it has a fault and a healthy node can take over.",
    ),
    "disk_slow": EventKind(
        "f1651df2178d454eae7064c96ef2fae5",
        "Small synchronous writes to the data disk are taking more than a second.",
        repeats=True,
    ),
    "disk_stalled": EventKind(
        "02c4438022ad40c88317fff373836986",
        "A small synchronous write to the data disk has failed or taken at least five seconds.",
        repeats=True,
    ),
    "certificate_expired": EventKind(
        "42e9fd6ecff54dc0b018aff6ce43f0c0",
        "This node's certificate has expired, so peers and clients cannot connect to it.",
    ),
    "firewall_outdated": EventKind(
        "e13a79dba1fe4a90bc7a9afce1570574",
        "The firewall rules that Ansible has written do not admit the current address of another node.",
        repeats=True,
    ),
    "not_callable": EventKind(
        "157f5f9874e840438dc07571cc96227f",
        "This node cannot serve as master because too many voters cannot reach it.",
        repeats=True,
    ),
    "client_port_closed": EventKind(
        "d4a433646f1b4bcb97e66ba8b2ea483d",
        "Other nodes can no longer connect to this node's client port.",
        repeats=True,
    ),
    "link_down": EventKind(
        "0b5ed2e33bef4693b061bd8189375f39", "This node cannot reach a peer that is running.", repeats=True
    ),
    "settings_differ": EventKind(
        "de3f85eb2b594c11bbb74b6fde65affa",
        "Settings that must be identical on all nodes differ on this node. The message lists them.",
        repeats=True,
    ),
    "clock_differs": EventKind(
        "fcdfe90caa854216b09c524743268082",
        "This node's clock differs from its peers' clocks by more than a second.",
        repeats=True,
    ),
    "clock_jumped": EventKind(
        "f6fc22dd0b634893a3d1aa65fc37d889",
        "This host's clock jumped by a minute or more. On the master, this affects the timestamps of new records.",
    ),
    "not_listed": EventKind(
        "4b5703eff83c4503bd5f5f58b9e8a262", "This node is new and is not yet listed in the other nodes' configs."
    ),
    "retention_waits": EventKind(
        "f720d3535ded48c398b359cbd39af6f3", "Retention is overdue or is waiting for a consumer that does not exist."
    ),
    "index_behind": EventKind(
        "6219ce3955704c2b8132a7a0cde0bd08", "The search index is far behind the log and is not catching up."
    ),
    "erased": EventKind("9bc1f1de2fa245c7a95bc62648d7536a", "This node has finished all committed erasure orders."),
    "erasure_pending": EventKind(
        "bbb7467afbef40bc9a39e957e56aa7c7", "This node has an erasure order that is not finished yet."
    ),
    "erasure_untrusted": EventKind(
        "c87a2bed9c6149ce91a32f42fa40b259", "An erasure order is not signed by a key in this node's erasure_keys."
    ),
    "erasure_copies": EventKind(
        "144e5ae9cc5d485e82273a2855b96052", "The data directory holds copies of records that erasure does not modify."
    ),
    "issuer_keys_failed": EventKind(
        "dcac396b0edf44b79563777e4c095481", "An issuer's jwks_url did not provide usable keys.", repeats=True
    ),
    "issuer_keys_stale": EventKind(
        "753c5e9253b642c5a7844301c0d6cd50", "An issuer's keys are missing, or have not been refreshed for an hour."
    ),
    "timestamp_failed": EventKind(
        "0d66917036af4b7a822e92ab94f957de", "A timestamp authority did not provide a valid token."
    ),
    "timestamp_overdue": EventKind(
        "bb320ab9f6d343359049cef94a40c372", "The master has not obtained an outside timestamp for ten minutes."
    ),
    "timestamp_skew": EventKind(
        "5e0087749bad4dbd9c1ca0b15709e683",
        "The master's clock differs from the timestamp authority's by over a minute.",
    ),
    "writer_restrained": EventKind(
        "080039628cb2441b8547adee120b0d25",
        "The master is rejecting a principal's posts because they would soon fill a disk.",
    ),
    "archiver_down": EventKind(
        "035390c216134f788d242145c2df9a65", "An archiver has been failing or absent for 15 minutes."
    ),
    "sender_silent": EventKind(
        "d1348c621ef74d4387170dd9de50061c", "Nothing has arrived from an expected sender for 30 minutes."
    ),
    "sightings_file_error": EventKind(
        "9f7772626ac34dbe85ed05daa85898f5", "The file of expected senders and archivers cannot be read or written."
    ),
    "usage_file_error": EventKind(
        "fc633c38562a4e85974c1a4217c4209f",
        "The file that records each writer's usual volume cannot be read or written.",
    ),
    "disk_low": EventKind(
        "5c39debc7bf1441bbbad0215d69c58c8", "Less than limits.disk_free_percent of the disk is free."
    ),
    "search_failed": EventKind(
        "6da1252c57a340c1bfbce9786776e7cb", "A search process crashed, hung or could not be started."
    ),
    "problem_ended": EventKind(
        "089c1b4827c9443d929c620cfba9430c",
        "A problem has been resolved. REASON is the name of the event that reported it.",
        repeats=True,
    ),
    "worker_behind": EventKind(
        "3f438e77357242fc9835a8e73f0744a3",
        "A worker is five seconds behind in storing records and does not count toward majorities.",
        repeats=True,
    ),
    "worker_caught_up": EventKind(
        "d6aa009d3d7a403ead1f23c20e5e53d1", "A worker that was five seconds or more behind has caught up.", repeats=True
    ),
    "partial": EventKind(
        "d8bc8f2519a14175bbfbce2f390426d1",
        "The node is recovering because its disk is new or restored. It does not count toward majorities until it is in"
        " sync.",
    ),
    "whole": EventKind(
        "5d663ef54cc841ffa848345a84658d4b", "A recovering node is now in sync and counts toward majorities."
    ),
    "worker_lost_records": EventKind(
        "04dc82fedb94434480b99ddad0312dd8",
        "A worker has fewer records than it had acknowledged: its data directory was emptied or replaced.",
    ),
    "another_instance": EventKind(
        "b99cec95c0644f4f9005f10965e95aed",
        "Two processes are running under the same node name. The newer one exits and is not restarted.",
    ),
    "removed": EventKind(
        "46b76ac4fbb443ed98b39a5e8b022151",
        "This node is shutting down because it has been removed from the other nodes' configs.",
    ),
    "handing-over": EventKind(
        "0711e4dd20764860a47d3dc98162ac06",
        "A switchover is in progress. Posts are not accepted until another node becomes master.",
    ),
    "takeover_requested": EventKind("347315c87a0743feb400b613811aba1f", "The master asked this worker to take over."),
    "promote": EventKind("30bc375fb6ea43f89a440d8a46326aed", "The operator PRINCIPAL ran promote on this node."),
    "switchover": EventKind(
        "a91384d9d925427b9672c879adebd21a", "The operator PRINCIPAL started a switchover to another node."
    ),
    "following": EventKind(
        "c966c1d8d25445d6ba59a70484fe2772", "This worker is now following the master PEER.", repeats=True
    ),
    "worker_replicating": EventKind(
        "eb12d804128e47428b6869c4b624e3d1",
        "A worker is replicating from the master. Their logs match up to SIZE.",
        repeats=True,
    ),
    "unreachable": EventKind(
        "240c975c641b4c6e874973228d25bc9e",
        "The master cannot connect to a worker and will keep retrying. The event is repeated only if the reason"
        " changes.",
        repeats=True,
    ),
    "peer_lost": EventKind("4089fc6336dd4297b77492837b325d64", "The connection to a peer was lost.", repeats=True),
    "suspected": EventKind(
        "f8e298191c6c436e9ee25b50cbaf26fd", "A peer has been silent for longer than timeouts.suspect.", repeats=True
    ),
    "refused": EventKind(
        "7288e90055d4435d87197a58a1da77c1",
        "A peer or its data failed the check named by REASON. The log was not modified.",
        repeats=True,
    ),
    "wrong_peer_address": EventKind(
        "c8ff257ca76b4814b094195fa35cb88e", "A peer's configured address belongs to a different node.", repeats=True
    ),
    "rolled_back": EventKind(
        "09ac1727fa27459ea12b502938525876",
        "The node's disk was restored from a snapshot or copy. The node does not count toward majorities until it is in"
        " sync.",
    ),
    "fork": EventKind(
        "de26dd3ac50741cc996011d2d6f00db8",
        "Two nodes have conflicting committed records. Do not delete either data directory.",
        repeats=True,
    ),
    "fetch_abandoned": EventKind(
        "55e6378db9e249e0bb5997deae23d1cc",
        "A new master is proceeding without records that a peer failed to send. None of them were committed.",
    ),
    "fetch": EventKind(
        "0361916c23d34f7cb5ece5e92bf64bdb",
        "A new master is fetching the tail of the log from a peer that has more records.",
        repeats=True,
    ),
    "unknown_voters": EventKind(
        "5c0f8e3b7d6a4b0f9a2e6d41c7b89f35",
        "A new master cannot become active because its log lists voters that are missing from its config.",
    ),
    "truncation_requested": EventKind(
        "857891521e984a49a2f30c7af2fd9353",
        "A worker has records that are missing from the master's log and not known to be committed. They will be"
        " quarantined.",
        repeats=True,
    ),
    "quarantined": EventKind(
        "412426a79bcf409b9355ba15f34d0664",
        "Records not known to be committed were moved to the quarantine subdirectory of the data directory.",
    ),
    "reloaded": EventKind(
        "e18e2101b978416e9dd7f62a3a6bb489",
        "The config was reloaded, and changes that do not require a restart were applied.",
    ),
    "needs_restart": EventKind(
        "b3cc07fe79df47b98ae044ceb1ab3292", "The reloaded config changes KEY, which takes effect only after a restart."
    ),
    "data_loss_accepted": EventKind(
        "701bbab7f5624bc2a8f2e1658649a7bb",
        "A master is becoming active without a quorum of the previous voters, because an operator ran promote with"
        " --accept-data-loss.",
    ),
    "damaged": EventKind(
        "2a3053aeb5264c8dbcf7b377ba1ab15f", "The data on disk at OFFSET is corrupt. The node will not serve it."
    ),
    "repaired": EventKind(
        "fa60bff52f9a464da285545414a43d88",
        "RECORDS corrupt records starting at OFFSET were replaced with verified copies, or BUCKETS buckets of the ID"
        " index were rebuilt.",
    ),
    "duplicate_id": EventKind(
        "5c963a86efec477f893ee4c3527b2792",
        "The scrub found that the record at OFFSET has the same ID as an earlier record, which a master must never"
        " allow.",
        repeats=True,
    ),
    "not_repaired": EventKind(
        "59cae9baae2d4107add11bd7d25b89bb",
        "The corrupt data at OFFSET cannot currently be repaired. The node will retry.",
        repeats=True,
    ),
    "scrubbed": EventKind("38a135fef7464d3c9f844909121ffea2", "A scrub completed and found FAULTS errors."),
    "scrub_aborted": EventKind(
        "7b54b7f442f843758c73a497703301bb", "A scrub stopped at corrupt data without checking the rest of the log."
    ),
    "cannot_become_master": EventKind(
        "5639316dae594f8dbfb16ae5c72c46d3",
        "This node was asked to become master, but its log is corrupt or its disk is full.",
    ),
    "disk_full": EventKind(
        "56ac83eb2b0e452aa70d212dcb083abf",
        "The node cannot become master, or cannot start its epoch, because its disk is full. It will retry.",
        repeats=True,
    ),
    "checkpoint_blocked": EventKind(
        "f167fa0177d74a8baff0ce89823e51a2",
        "Another program is holding a long read transaction on the database, so the write-ahead log keeps growing.",
    ),
    "wrong_cosignature": EventKind(
        "a60c12568ff840e78485371e191b98c8", "A node cosigned a different log or used an unknown key.", repeats=True
    ),
    "untested_grpcio": EventKind(
        "29baefe4fd7841fca64e771bac8a33a2",
        "The installed grpcio release is not supported, so the node is slower and does not stop floods of requests.",
    ),
    "no_file_descriptors": EventKind(
        "cda3b37fb9ab42458c772ad21ee35b9c",
        "The process has run out of file descriptors and cannot accept new connections.",
        repeats=True,
    ),
    "reload_refused": EventKind(
        "cf629b2b7ced444fa19bced7b05fc8cd", "The new config is invalid. The node keeps all of its previous settings."
    ),
    "rekeyed": EventKind(
        "d09f7f84381547b7b4f83a58f9d4e210",
        "A reload found a new key in the key file. The node now signs with KEY_ID instead of FORMER_KEY_ID.",
    ),
    "key_refused": EventKind(
        "0a16372103cf44568829f0a003eb0a92",
        "The reloaded config does not list the key in the key file. The node continues to sign with KEY_ID.",
    ),
    "missing_key": EventKind(
        "44ed0f7cc3ae4cc6bb4443f620d0a8be",
        "A key that signed part of this node's log is missing from the config. The message shows the lines to add.",
    ),
    "audit_delayed": EventKind(
        "9f83ebf819df4ac5a6e420ca29cbf50d",
        "The master PEER is not accepting this node's audit events. They remain queued while the node retries.",
        repeats=True,
    ),
    "audit_dropped": EventKind(
        "18fc1bd00aa54c91b10e83cfd0eeba6a",
        "The audit event queue is full. The node is dropping new events and will later record how many were lost.",
        repeats=True,
    ),
    "audit_file_error": EventKind(
        "a3fdb7c5a3194558bf97f4c3cba19ec1",
        "The audit queue file cannot be read or written. Auditing continues without it.",
        repeats=True,
    ),
    "call_failed": EventKind(
        "0ab05fb2786b452daab5ffa0953bf14c",
        "A request failed because of a bug in replicad. The client received error 500.",
    ),
    "authentication_disabled": EventKind(
        "05c133a63b234569918d4c039973ea9d",
        "Neither tokens_file nor AUTH_TOKEN is set, so every program on this machine can use the node.",
    ),
    "no_client_credentials": EventKind(
        "6710b3997c8e4c5bbb5c025a0e6055aa",
        "TLS is enabled but neither tokens_file nor AUTH_TOKEN is set, so no client can use the node, even with a"
        " certificate.",
    ),
    "short_token": EventKind("281b51a08269490f98ab0ba42fe23380", "AUTH_TOKEN is short enough to be guessed."),
    "unauthorized": EventKind(
        "d07abb1fb4e14f94b08d87eecd517263",
        "A request failed token or certificate authentication. REASON is one of missing, wrong, unknown, expired or"
        " revoked.",
        repeats=True,
    ),
    "call_ended": EventKind(
        "4a62add0d4ee44258782b0bd4792472d",
        "The node closed a gRPC stream because its token was revoked, expired or lost the required role.",
        repeats=True,
    ),
    "limit_reached": EventKind(
        "28b0688ff05b477294164665bf0e1368",
        "A caller, identified by PRINCIPAL or the address PEER, was rejected, throttled or disconnected. REASON names"
        " the limit.",
        repeats=True,
    ),
    "stalled": EventKind(
        "8854e5895baa4a7da4e9207e0f0ca834",
        "The node closed a gRPC stream because the client had not read from it for a minute.",
        repeats=True,
    ),
    "certificate_reloaded": EventKind(
        "4a4019c179564bba93d0493f40afd887", "The node loaded a new certificate, key or CA bundle."
    ),
    "certificate_refused": EventKind(
        "613ceaf1c161497ca616db4d278d367f",
        "The new TLS files are invalid. The node keeps its previous certificate.",
        repeats=True,
    ),
    "certificate_expiry": EventKind(
        "cd9235aa774c421082f917ddb26304cc", "The certificate, or a CA that issued it, expires soon or has expired."
    ),
    "waiting_for_port": EventKind(
        "647f1dfaf6e14aa7873447c2f1893226",
        "Startup is delayed because an outgoing connection is occupying one of the node's ports.",
    ),
    "waiting_for_certificate": EventKind(
        "eab29fe0f160464fa513207e24f2ed80",
        "Startup is delayed because the node's certificate is expired or not yet valid according to this host's clock.",
    ),
    "not_started": EventKind("4bda738a035a4705bc4fabac86cdc44f", "The node failed to start. The message explains why."),
    "fatal": EventKind(
        "3ab4dafe490c485facc6400d0b330cb1", "The node is shutting down because of an unrecoverable error."
    ),
    "stopping": EventKind("98635a641d4d4ba28b4d7553e51e8da1", "The node is stopping."),
    "stopped": EventKind("aeb7613a70c74f5396598336a1812e02", "The node has stopped and closed its log."),
    "dropped": EventKind(
        "2aff635b2c9a402894a3b25699e5b73c",
        "Retention deleted RECORDS records. The start offset is now BEGIN.",
    ),
    "swept": EventKind(
        "8a150b7b65734ade9c6b4143b0dab9d3",
        "Deleted records were purged from the database file, freeing their space for new records.",
    ),
    "base_sent": EventKind(
        "69592a12f9ec416a9f2452100ca23ff9",
        "PEER is missing records that the master has already deleted, so replication restarts at the master's start"
        " offset.",
        repeats=True,
    ),
    "base_stored": EventKind(
        "906324e7776d4b9093d56c2c781e0cd0",
        "This node replaced its log with one that begins at the master's start offset.",
    ),
    "index_failed": EventKind(
        "b3f47d20c9a1468e8e05d6a27c51f9b4",
        "The search index is corrupt, unwritable or out of disk space. Searches are slower until it is rebuilt.",
        repeats=True,
    ),
    "gateway_connected": EventKind(
        "90ae6e5a7a6e4a348ab3c689a2929f26", "The gateway has connected to the node at PEER.", repeats=True
    ),
    "gateway_disconnected": EventKind(
        "a847a2a64dbb41d39fb351bfe6b1f981",
        "The gateway is disconnected from the node at PEER. It uses the other nodes while it tries to reconnect.",
        repeats=True,
    ),
    "no_id_key": EventKind(
        "92fe60a04f4344c9ae8e6e229a5a4de5",
        "The gateway has no ID key, so the ID of an event from a source can be used to confirm a guess about its"
        " content.",
    ),
    "gateway_read_failed": EventKind(
        "0507adbd171744d4b886eea504d84d8d",
        "A request failed, and its caller was not told the cause, which may name nodes.",
        repeats=True,
    ),
    "gateway_full": EventKind(
        "5f25f5034554497d8533848e90cd0d4a",
        "The gateway reached its connection limit, and closed a connection from PEER to make room for a new one.",
        repeats=True,
    ),
    "source_refused": EventKind(
        "6d0b1c5e83a74f0e9b52c7d41a9e3f68",
        "The gateway rejected a request from the sender at PEER. SOURCE is the route and REASON is the cause.",
        repeats=True,
    ),
    "source_unrecognized": EventKind(
        "8beab7ba66e4447c9f340797e0c49f94",
        "The gateway stored entries from the sender at PEER that it did not recognize as events.",
        repeats=True,
    ),
    "library": EventKind(
        "e63f6aa06a8c410695e25d01c962e8af", "The library named by LOGGER logged a warning or an error."
    ),
}
