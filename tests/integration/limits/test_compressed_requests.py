"""Test that a node rejects compressed and oversized requests without buffering them."""

from __future__ import annotations

import re
from pathlib import Path

import grpc
import pytest
from grpc import aio

from replicad.dev import DevCluster
from replicad.security.pki import Authority
from tests.support.certificates import TlsIdentity, issue_client
from tests.support.rawlog import CALL_S, OPTIONS

INFLATED_BYTES = 64 << 20


@pytest.fixture(scope="module")
def settings() -> dict[str, object]:
    return {"failover": "manual"}


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


def peak_memory_bytes(process: Path) -> int:
    (kibibytes,) = re.findall(r"VmHWM:\s+(\d+) kB", (process / "status").read_text())
    return int(kibibytes) << 10


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate], ids=["gzip", "deflate"])
@pytest.mark.parametrize("mutual", [False, True], ids=["listen", "mutual_listen"])
async def test_compressed_request_is_rejected_before_it_is_inflated(
    cluster: DevCluster, mutual: bool, compression: grpc.Compression
) -> None:
    node, ca = cluster.master, Authority.open(cluster.layout.pki)
    address = node.mutual_address if mutual else node.address
    caller = issue_client(ca, "compressor") if mutual else TlsIdentity(ca.directory / "ca.crt")
    process = Path(f"/proc/{cluster.pid(node.name)}")
    (process / "clear_refs").write_text("5")  # resets the peak: proc_pid_clear_refs(5)
    before = peak_memory_bytes(process)

    async with aio.secure_channel(address, caller.credentials(), options=OPTIONS) as channel:
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
        with pytest.raises(aio.AioRpcError) as refused:
            await check(bytes(INFLATED_BYTES), compression=compression, timeout=CALL_S)
        await check(b"", timeout=CALL_S)

    assert peak_memory_bytes(process) - before < INFLATED_BYTES // 4
    assert refused.value.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_an_oversized_request_is_rejected_without_buffering(cluster: DevCluster) -> None:
    caller = TlsIdentity(Path(str(cluster.layout.ca_file)))
    process = Path(f"/proc/{cluster.pid(cluster.master.name)}")
    (process / "clear_refs").write_text("5")
    before = peak_memory_bytes(process)

    async with aio.secure_channel(cluster.master.address, caller.credentials(), options=OPTIONS) as channel:
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
        with pytest.raises(aio.AioRpcError):
            await check(bytes(2 * INFLATED_BYTES), timeout=CALL_S)
        await check(b"", timeout=CALL_S)

    assert peak_memory_bytes(process) - before < INFLATED_BYTES
