"""Test that a log which began in release 0.4, and has a version 1 leaf among its ten records, can be continued."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

from replicad.storage.sqlite import SqliteStore
from replicad.storage.verify import verify_directory
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker

VECTORS = Path(__file__).parents[2] / "vectors/release-0.4"
ROOT = "d4de8051b84b919cfb57a69fcd9cf484c0e4ec0f409455387d456ca90907a56e"
KEYRING = KeyPair().keyring


def test_converted_log_accepts_records_and_verifies(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    data_dir.mkdir(mode=0o700)
    shutil.copy(VECTORS / "converted-by-0.5.db", data_dir / "log.db")
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        maker = LogMaker()
        maker.rewind(store.load().tree)
        assert maker.tree.root().hex() == ROOT
        assert store.find_ids(["old"]) == {"old": 0}
        store.append(maker.appends(5), commit_size=15)
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=KEYRING)
    assert (report.fault, report.records) == (None, 15)
