"""Write lines while the sender, the gateway and the master are killed. Then compare the source with the log.

Each line is written twice with the same text, so a gateway that drops equal lines fails too.
"""

from __future__ import annotations

import base64
import fcntl
import json
import os
import random
import socket
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any

import pytest

from tests.sources.rig import Rig, Service, program
from tests.support.waiting import PACE_S, eventually_true

pytestmark = pytest.mark.timeout(1800)

KILLS = 100
VICTIMS = ("sender", "sender", "gateway", "master")
SEED = 1
#: journald with directories of its own. Its first argument is the directory for the journal.
JOURNALD = """
mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /var/log
mkdir -p /run/systemd/journal /run/systemd/journald.conf.d /var/log/journal && mount --bind "$1" /var/log/journal
printf '%s\\n' [Journal] Storage=persistent RateLimitBurst=0 ReadKMsg=no Audit= >/run/systemd/journald.conf.d/test.conf
touch /run/systemd/journal/flushed
exec /lib/systemd/systemd-journald
"""

Write = Callable[[str], object]


@contextmanager
def writing(write: Write) -> Iterator[list[str]]:
    """Write lines in a thread. The list has those that are written."""
    written, stop = list[str](), threading.Event()

    def run() -> None:
        while not stop.wait(PACE_S):
            for line in [f"n={len(written) + n} login failed" for n in range(10) for _ in range(2)]:
                write(line)
                written.append(line)

    (thread := threading.Thread(target=run)).start()
    try:
        yield written
    finally:
        stop.set()
        thread.join()


def kill_at_random(rig: Rig, sender: Service, victims: Sequence[str]) -> Iterator[str]:
    """Kill one victim after the other, and yield its name. Two of three kills wait until new records arrive."""
    rng = random.Random(SEED)
    while True:
        if rng.random() < 2 / 3:
            wait_for_progress(rig)
        rig.keep_running()
        time.sleep(rng.uniform(0, 0.5))  # the moment of the kill
        victim = rng.choice(victims)
        {"sender": sender.kill, "gateway": rig.gateway.kill, "master": rig.kill_the_master}[victim]()
        yield victim


def wait_running(rig: Rig, condition: Callable[[], bool], *, what: str) -> None:
    def look() -> bool:
        rig.gateway.keep_running()
        if rig.gateway_listens():
            rig.keep_running()
        return condition()

    eventually_true(look, what=what)


def wait_for_progress(rig: Rig) -> None:
    before = len(rig.records())
    wait_running(rig, lambda: len(rig.records()) > before, what="the sender makes progress")


def documents(rig: Rig) -> list[Any]:
    return [json.loads(record.payload) for record in rig.records()]


def wait_for_the_end(rig: Rig, write: Write) -> None:
    write("the end")
    wait_running(rig, lambda: any(b"the end" in each.payload for each in rig.records()[-100:]), what="the last line")


class Journal:
    """A journald of its own, and systemd-journal-upload."""

    def __init__(self, rig: Rig) -> None:
        upload = program("/lib/systemd/systemd-journal-upload")
        (directory := rig.directory / "journal").mkdir()
        journald = rig.start("journald", ["unshare", "--mount", "--net", "sh", "-ec", JOURNALD, "sh", str(directory)])
        self._address = f"/proc/{journald.process.pid}/root/run/systemd/journal/socket"
        self.directory = eventually_true(lambda: next(directory.glob("*/system.journal"), None), what="journald").parent
        settings = dict(line.split("=", 1) for line in rig.documented("[Upload]").splitlines()[1:])
        options = {
            "url": "URL",
            "trust": "TrustedCertificateFile",
            "key": "ServerKeyFile",
            "cert": "ServerCertificateFile",
        }
        command = [upload, f"--directory={self.directory}", "--save-state=state"]
        self.sender = rig.start("upload", command + [f"--{name}={settings[key]}" for name, key in options.items()])

    def write(self, text: str) -> None:
        self.send([(b"MESSAGE", text.encode())])

    def send(self, fields: Sequence[tuple[bytes, bytes]]) -> None:
        """Send an entry of any size, as sd_journal_send() does."""
        file = os.memfd_create("entry", os.MFD_ALLOW_SEALING)
        os.write(file, b"".join(b"%b\n%b%b\n" % (name, len(v).to_bytes(8, "little"), v) for name, v in fields))
        fcntl.fcntl(
            file, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_WRITE | fcntl.F_SEAL_SEAL
        )
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as to:
            to.connect(self._address)
            socket.send_fds(to, [b""], [file])
        os.close(file)

    def cursors(self) -> list[str]:
        command = ["journalctl", f"--directory={self.directory}", "--output=json", "--output-fields=PRIORITY"]
        return [json.loads(line)["__CURSOR"] for line in subprocess.check_output(command).splitlines()]


def test_journal_upload_loses_and_doubles_nothing(rig: Rig) -> None:
    journal = Journal(rig)
    with writing(journal.write) as written:
        kills = Counter(islice(kill_at_random(rig, journal.sender, VICTIMS), KILLS))
    wait_for_the_end(rig, journal.write)
    stored = documents(rig)
    print(f"kills: {dict(kills)}; {len(written)} lines; {len(stored)} records")
    assert [each["__CURSOR"] for each in stored] == journal.cursors()
    assert [each["MESSAGE"] for each in stored if each["MESSAGE"].startswith("n=")] == written


def test_large_binary_and_repeated_fields_of_the_journal_arrive(rig: Rig) -> None:
    journal, large, binary = Journal(rig), b"a large entry " * 220_000, bytes(range(256))
    journal.send([(b"MESSAGE", large), (b"BINARY", binary), (b"TWICE", b"one\n\ntwo"), (b"TWICE", rig.token.encode())])
    wait_for_the_end(rig, journal.write)
    parts = [record for record in rig.records() if "part" in record.headers]
    assert [record.headers["part"] for record in parts] == ["1/3", "2/3", "3/3"]
    entry = json.loads(b"".join(record.payload for record in parts))
    assert entry["MESSAGE"] == large.decode()
    assert (base64.b64decode(entry["BINARY.base64"]), entry["TWICE"]) == (binary, ["[token]", "one\n\ntwo"])


def start_syslog_ng(rig: Rig, *, query: str = "id=/id") -> tuple[Service, Write]:
    source, config = rig.directory / "audit.log", rig.directory / "syslog-ng.conf"
    text = rig.documented("use-uniqid").replace("/var/log/shop/audit.log", str(source)).replace("id=/id", query)
    config.write_text("@version: current\n" + text.replace("/var/lib/syslog-ng", str(rig.directory)))
    source.touch()

    def write(line: str) -> None:
        with source.open("a") as file:
            file.write(f"{line}\n")

    files = [f"--{name}={rig.directory / name}" for name in ("persist-file", "pidfile", "control")]
    command = [program("syslog-ng"), "--foreground", "--no-caps", "--stderr", f"--cfgfile={config}", *files]
    return rig.start("syslog-ng", command), write


def test_syslog_ng_loses_nothing(rig: Rig) -> None:
    sender, write = start_syslog_ng(rig)
    with writing(write) as written:
        kills = Counter(islice(kill_at_random(rig, sender, VICTIMS), KILLS))
    wait_for_the_end(rig, write)
    stored = documents(rig)
    lines, wanted = Counter(each["message"] for each in stored), Counter([*written, "the end"])
    print(f"kills: {dict(kills)}; {len(written)} lines; doubled: {lines - wanted}")
    assert wanted - lines == Counter()
    assert len({each["id"] for each in stored}) == len(stored), "a line that was sent again is in the log twice"
    assert (lines - wanted).total() <= kills["sender"]


def test_long_lines_do_not_block_syslog_ng(rig: Rig) -> None:
    _, write = start_syslog_ng(rig)
    rig.gateway.kill()
    for _ in range(1000):
        write("\x01" * 7000)  # six times as long in JSON
    rig.gateway.keep_running()
    wait_for_the_end(rig, write)
    assert len(documents(rig)) == 1001


def test_the_judge_finds_doubles_without_ids(rig: Rig) -> None:
    sender, write = start_syslog_ng(rig, query="each=")
    with writing(write):
        for count, _ in enumerate(islice(kill_at_random(rig, sender, ("sender", "gateway")), 5 * KILLS), start=1):
            stored = documents(rig)
            if doubles := len(stored) - len({each["id"] for each in stored}):
                print(f"{doubles} doubles after {count} kills")
                return
    pytest.fail("no kill has made the sender repeat a stored line, so the other tests show nothing")
