"""Test concurrent scrapes of the example job on a real cluster whose index is flooded through every ingestion path."""

from __future__ import annotations

import gzip
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
import requests
import yaml

from replicad.client import Client
from replicad.config.role import Role
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from tests.support.gateway import add_token, running_gateway, set_streams
from tests.support.nodes import TOKEN, running_cluster
from tests.support.prometheus import COUNT_SCRAPE
from tests.support.results import all_posted
from tests.support.scraping import samples_in
from tests.support.waiting import PATIENCE_S, eventually_true

GUESS = "Mar 14 09:30:00 web-2 sshd[7]: Failed password for root from 192.0.2.66 port 1 ssh2"
COSTLY = b'Mar 14 09:30:00 web-1 sshd[7]: {"b":"\\n%252541","a":[' + b'{"":1,"":1,"":1},' * 58_000 + b"1]}\n"
FLOODERS = ("grpc", "http", "worker")
RECORDS = 300  # per flooder


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_scrapes_count_the_honest_host_and_name_the_flooders(tmp_path: Path) -> None:
    tokens_file = tmp_path / "tokens.yaml"
    tokens = {name: add_token(tokens_file, name, Role.WRITER) for name in (*FLOODERS, "honest")}
    for token in tokens.values():
        set_streams(tokens_file, token, "hosts")
    for stream in ("hosts", "shop"):
        tokens[stream] = add_token(tokens_file, stream, Role.READER)
        set_streams(tokens_file, tokens[stream], stream)
    jobs = yaml.safe_load(COUNT_SCRAPE.read_text())["scrape_configs"] * 4
    with ExitStack() as stack:
        settings = {"tokens_file": str(tokens_file)}
        cluster = stack.enter_context(running_cluster(tmp_path / "cluster", nodes=2, settings=settings))
        gateway = stack.enter_context(running_gateway(tmp_path / "cluster", cluster.client_env()))
        session = stack.enter_context(requests.Session())
        session.trust_env = False

        def client(token: str) -> Client:
            return stack.enter_context(Client(cluster.master.address, token=token, timeout_s=PATIENCE_S))

        def scrape(job: Any, reader: str = "hosts") -> dict[str, float]:
            response = session.get(f"{gateway.url}/v1/count", params=job["params"], auth=("", tokens[reader]))
            response.raise_for_status()
            return dict(samples_in(response.text))

        def backlog_authors(observer: Client) -> list[str]:
            return [problem.text for problem in observer.status().problems if problem.reason == "index_behind"]

        all_posted(client(tokens["grpc"]).post_many([COSTLY] * RECORDS, stream="hosts"))
        for number in range(RECORDS // 10):
            body = gzip.compress(COSTLY.replace(b"[7]", b"[%d]" % number)) * 10
            url = f"{gateway.url}/services/collector/raw"
            session.post(url, body, auth=("", tokens["http"]), headers={"Content-Encoding": "gzip"}).raise_for_status()
        # Unlike the library, a plain channel does not switch to the master.
        post: Any = stack.enter_context(grpc.insecure_channel(cluster.node("node-2").address)).unary_unary(
            rpcs.POST.path
        )
        for number in range(RECORDS):
            request = pb.PostRequest(id=f"hosts:{number}", payload=COSTLY).SerializeToString()
            post(request, metadata=[("authorization", f"Bearer {tokens['worker']}")])
        all_posted(client(tokens["honest"]).post_many([GUESS] * 50, stream="hosts"))

        with ThreadPoolExecutor(len(jobs)) as pool:
            results = list(pool.map(scrape, jobs))
        assert results[0].get('count_group_records{second_value="ssh_login",value="192.0.2.66"}') == 50, results[0]
        for samples in results:
            assert (samples["count_records"], samples["count_incomplete"]) == (50, 1)
            skipped = {name.split('"')[1] for name in samples if name.startswith("count_skipped_author")}
            assert {"worker"} <= skipped <= set(FLOODERS)  # the first ones may be indexed by now

        admin = client(TOKEN)
        eventually_true(lambda: any(name in str(backlog_authors(admin)) for name in FLOODERS), what="status names one")
        assert backlog_authors(client(tokens["shop"])) == []
        assert client(tokens["shop"]).count("event.action:ssh_login").total == 0
        assert not any(scrape(jobs[0], "shop").values())
