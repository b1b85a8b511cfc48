"""Transcripts of normal operation: three nodes from empty disks to a committed post, step by step."""

from __future__ import annotations

from replicad.core.messages import Ack, AppendBatch, Heartbeat
from replicad.wire.frames import decode_master_frame
from tests.support.core_cluster import ManualCluster
from tests.support.script import MasterScript, WorkerScript, promise


def test_the_master_from_its_start_to_a_post_at_w2() -> None:
    n1 = MasterScript()
    assert n1.start() == ["disk: promise 1 to n1"]
    assert n1.up("n2") == []
    assert n1.up("n3") == []
    assert n1.disk() == ["n2 < prepare e1 from n1", "n3 < prepare e1 from n1"]
    assert n1.receive("n2", promise("n2")) == ["disk: store 0..1 e1 commit=0", "n2 < append 0..1 e1 commit=0"]
    assert n1.receive("n3", promise("n3")) == ["n3 < append 0..1 e1 commit=0"]
    assert n1.disk() == []
    assert n1.receive("n3", Ack(1, 0)) == ["state open"]
    assert n1.receive("n2", Ack(1, 0)) == []
    assert n1.post("hello", w=2) == [
        "disk: store 1..2 e1 commit=1",
        "n2 < append 1..2 e1 commit=1",
        "n3 < append 1..2 e1 commit=1",
    ]
    assert n1.disk() == []
    assert n1.receive("n2", Ack(2, 0)) == ["answer #1: [0]@1 new, on 2"]
    assert n1.receive("n3", Ack(2, 0)) == []
    assert n1.machine.log.commit_size == 2


def test_a_worker_from_its_start_to_a_committed_post() -> None:
    n1, n2 = MasterScript().opened(), WorkerScript()
    assert n2.start() == []
    assert n2.up("n1#1") == []
    assert n2.prepare("n1#1", 1) == ["disk: promise 1 to n1"]
    assert n2.disk() == ["n1#1 < promise e0 size=0 commit=0", "state following"]
    n1.post("hello")
    epoch_record, post = n1.machine.log.recent.beginning_at(0), n1.machine.log.recent.beginning_at(1)
    assert epoch_record is not None
    assert post is not None
    assert n2.receive("n1#1", AppendBatch(epoch_record, 0)) == ["disk: store 0..1 e1 commit=0"]
    assert n2.receive("n1#1", AppendBatch(post, 1)) == ["disk: store 1..2 e1 commit=0"]
    assert n2.disk(1) == ["n1#1 < ack 1 probe=0"]
    assert n2.disk(1) == ["n1#1 < ack 2 probe=0"]
    assert n2.receive("n1#1", Heartbeat(2, 7)) == ["n1#1 < ack 2 probe=7"]
    assert n2.machine.log.commit_size == 2


def test_three_nodes_get_in_sync_and_all_learn_the_commit_size() -> None:
    cluster = ManualCluster().connect()
    assert cluster.settle() == ["n2: state following", "n3: state following", "n1: state open"]
    cluster.post("a", "b", w=3)
    cluster.post("c", w=1)
    assert cluster.settle() == ["n1: answer #2: [0]@3 new, on 1", "n1: answer #1: [0-1]@1 new, on 3"]
    cluster.assert_in_sync()
    assert cluster.ids("n3") == ["replicad:epoch:1", "a", "b", "c"]
    cluster.tick(0.01)
    assert cluster.commit_sizes == {"n1": 4, "n2": 4, "n3": 4}


def test_every_node_stores_a_batch_before_it_acknowledges_it() -> None:
    cluster = ManualCluster().connect()
    cluster.settle()
    cluster.post("a", w=3)
    assert cluster.settle(but=["n1", "n2", "n3"]) == []
    cluster.deliver("n2")
    cluster.collect("n2")
    assert cluster.sizes == {"n1": 1, "n2": 1, "n3": 1}  # sent and taken in, and nowhere on disk
    cluster.disk("n2")
    cluster.collect("n2")
    cluster.deliver("n3")
    cluster.disk("n3")
    cluster.collect("n3")
    assert cluster.sizes == {"n1": 1, "n2": 2, "n3": 2}
    assert not any("answer" in line for line in cluster.seen)
    cluster.disk("n1")
    assert cluster.seen[-1] == "n1: answer #1: [0]@1 new, on 3"


def test_frames_on_the_stream_pass_through_the_codec() -> None:
    cluster = ManualCluster().connect("n2")
    cluster.settle()
    cluster.post("a")
    (frame,) = cluster.streams["n1", "n2"].to_callee
    batch = cluster.master.machine.log.recent.beginning_at(1)
    assert batch is not None
    assert decode_master_frame(frame) == AppendBatch(batch, 1)
