"""Run the per-file tasks on a Spark cluster, which schedules and retries them. Only this module imports pyspark.

Executors are trusted like local workers. They receive neither credentials nor policies: each one reaches TARGET with
its own environment, and the driver links and authenticates the files.
"""

from __future__ import annotations

import os
import pickle
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from socket import gethostname
from typing import Any

from py4j.protocol import Py4JError
from pyspark import SparkConf, SparkContext, StorageLevel
from pyspark.errors import PySparkException

from replicad import __version__
from replicad.archive.model import PathVersions
from replicad.archive.tasks import FileTask, Runner, Segment
from replicad.errors import CommandRejected, ExitCode

FILES_PER_CORE = 16  # in one job; fewer would leave cores idle at its end, and more would delay progress and errors
FETCH_BYTES = 16 << 20  # how much of a job's results the driver holds at a time, unless one file has more


@contextmanager
def spark_runner(master_url: str) -> Iterator[Runner]:
    """Connect to a cluster. Other settings come from SPARK_CONF_DIR as usual. Raises CommandRejected."""
    if master_url.startswith("local"):
        os.environ.setdefault("PYSPARK_PYTHON", sys.executable)
    settings = SparkConf().set("spark.ui.showConsoleProgress", "false")
    try:
        with _stdout_to_stderr():
            context = SparkContext(master_url, "replicad-archive", conf=settings)
        with context:
            yield partial(_run, context)
    except (Py4JError, PySparkException) as exc:
        if target_error := re.search(r"^replicad\.errors\.\w+: (.*)", str(exc), re.MULTILINE):
            remedy = "each executor needs its own access to TARGET, because credentials are never sent to it"
            raise CommandRejected(f"a Spark executor failed: {target_error[1]}", remedy=remedy) from exc
        reason = " ".join(str(exc).partition("\n\tat ")[0].split())  # without Java's stack trace
        remedy = "check --spark, that Java is installed, and that PYSPARK_PYTHON names the executors' Python"
        raise CommandRejected(f"Spark failed: {reason[-1000:]}", remedy=remedy) from exc


@contextmanager
def _stdout_to_stderr() -> Iterator[None]:
    """Keep a JVM that starts meanwhile from writing into our results."""
    saved = os.dup(1)
    os.dup2(2, 1)
    try:
        yield
    finally:
        os.dup2(saved, 1)
        os.close(saved)


def _run(context: SparkContext, tasks: Sequence[FileTask]) -> Iterator[Segment | PathVersions]:
    while tasks:
        count = FILES_PER_CORE * context.defaultParallelism  # grows as executors join
        job = [pickle.dumps(task) for task in tasks[:count]]
        tasks = tasks[count:]
        # A partition is always fetched whole, so its items come from one attempt, even if Spark has to recompute it.
        results = context.parallelize(job, len(job)).flatMap(_on_executor(__version__)).persist(StorageLevel.DISK_ONLY)
        sizes = results.mapPartitions(lambda items: [sum(map(len, items))]).collect()
        for partitions in _groups(sizes):
            yield from map(_decode, context.runJob(results, iter, partitions))
        results.unpersist()


def _groups(sizes: Sequence[int]) -> Iterator[list[int]]:
    """Group the numbers of partitions with these sizes."""
    group: list[int] = []
    size_bytes = 0
    for number, size in enumerate(sizes):
        if group and size_bytes + size > FETCH_BYTES:
            yield group
            group = []
            size_bytes = 0
        group.append(number)
        size_bytes += size
    yield group


def _on_executor(release: str) -> Callable[[bytes], Iterable[bytes | str]]:
    """Return the function that runs a task. Spark sends the code of a nested function, so it works without replicad."""

    def run(task: bytes) -> Iterator[bytes | str]:
        try:
            installed = import_module("replicad").__version__
            if installed != release:
                yield f"{gethostname()} has replicad {installed} in {sys.prefix}"
                return
            items = pickle.loads(task)()  # noqa: S301 - from the driver
        except ImportError as error:
            yield f"{gethostname()} cannot import {error.name} in {sys.prefix}"
            return
        yield from map(pickle.dumps, items)

    return run


def _decode(item: bytes | str) -> Any:
    if isinstance(item, str):
        remedy = f"install replicad[archive] {__version__} on every executor, and set PYSPARK_PYTHON to its Python"
        raise CommandRejected(f"the Spark executor on {item}", remedy=remedy, exit_code=ExitCode.CONFIG)
    return pickle.loads(item)  # noqa: S301 - executors are trusted
