"""Test that the service described in docs/operate/post-the-journal.md posts every journal entry exactly once."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator

import pytest

from tests.packaging.cluster import ADDRESSES, MASTER, listed, start_one_node
from tests.packaging.lab import Host, ReleaseLab
from tests.packaging.user import readme_block, readme_command
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]

PAGE = "docs/operate/post-the-journal.md"


@pytest.fixture(scope="module")
def host(lab: ReleaseLab, used: Host) -> Iterator[Host]:
    """A host with one node, and the page's service."""
    made = lab.boot("poster", on=used)
    start_one_node(made)
    made.write("/etc/systemd/system/post-journal.service", readme_block("[Service]", page=PAGE))
    made.write("/etc/post-journal.env", f"REPLICAD_ADDRESS={ADDRESSES[MASTER]}\n", mode=0o600)
    made.ssh(f"apt-get update && {readme_command('apt install', page=PAGE)} --yes")
    made.ssh(readme_command("systemctl enable", page=PAGE))
    yield made
    made.die()


def posted_entries(host: Host) -> list[dict[str, str]]:
    return [json.loads(text) for text in listed(host, MASTER) if text != "MARK"]


def check_that_each_entry_is_posted_once(host: Host, *, last: str) -> list[str]:
    """Write the entry ``last``, wait for it in the log, and compare log and journal. Return the entries' messages."""
    host.ssh(f"echo {last} | systemd-cat")
    eventually_true(lambda: any(entry["MESSAGE"] == last for entry in posted_entries(host)), what=f"{last} in the log")
    posted = Counter(entry["__CURSOR"] for entry in posted_entries(host))
    journal = [json.loads(line) for line in host.output("journalctl --merge --all --output json").splitlines()]
    messages = [entry["MESSAGE"] for entry in journal]
    assert [entry["MESSAGE"] for entry in journal[: messages.index(last)] if posted[entry["__CURSOR"]] != 1] == []
    return messages


def test_the_service_starts_again_when_the_command_has_ended(host: Host) -> None:
    check_that_each_entry_is_posted_once(host, last="before-the-kill")
    host.ssh("pkill --signal KILL --exact replicad-cli")
    check_that_each_entry_is_posted_once(host, last="after-the-kill")
    eventually_true(lambda: "MARK" in listed(host, MASTER), what="the mark is in the log")
    assert listed(host, MASTER).count("MARK") == 1
    assert any(entry.get("_SYSTEMD_UNIT") == "post-journal.service" for entry in posted_entries(host))


def test_the_last_entries_before_a_reboot_are_posted_after_it(host: Host, lab: ReleaseLab) -> None:
    check_that_each_entry_is_posted_once(host, last="before-the-reboot")
    host.ssh("systemctl stop post-journal && echo during-the-shutdown | systemd-cat && journalctl --sync")
    host.shut_down()
    host.boot(lab.bridge)
    assert "during-the-shutdown" in check_that_each_entry_is_posted_once(host, last="after-the-reboot")
