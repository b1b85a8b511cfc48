"""A process that writes to a store until it is killed: ``python -m tests.support.storage_writer DATA_DIR SEED``.

It prints the durable log size after each append. Tests can lower its resource limits to provoke write failures.
"""

from __future__ import annotations

import random
import sys
from pathlib import Path

from replicad.errors import StorageError
from replicad.storage.sqlite import SqliteStore
from tests.support.storage_log import CLUSTER, NODE, LogMaker


def main() -> None:
    data_dir = Path(sys.argv[1])
    seed = int(sys.argv[2])
    rng = random.Random(seed)
    store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE)
    state = store.load()
    log = LogMaker(seed)
    log.rewind(state.tree)
    log.epoch = state.promised_epoch + 1
    store.set_promise(log.epoch, NODE)
    print(state.size, flush=True)
    while True:
        batch_count = rng.choice([1, 1, 2, 40])
        sizes = [rng.choice([1, 1, 1, 5, 300]) for _ in range(batch_count)]
        try:
            store.append(log.appends(*sizes), commit_size=rng.randint(0, store.load().size))
        except StorageError as exc:
            print(type(exc).__name__, flush=True)
            sys.stdin.readline()
            return
        print(log.size, flush=True)


if __name__ == "__main__":
    main()
