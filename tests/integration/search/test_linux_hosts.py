"""Compare the results of the commands in docs/use/linux-hosts.md with a known list of attempts on real programs."""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import pytest

from replicad.client import Client
from tests.integration.search.linux_host import KEY_ONLY_PORT, Host, running_host
from tests.packaging.user import readme_block
from tests.support.nodes import TOKEN, running_cluster
from tests.support.programs import ROOT, programs_env
from tests.support.waiting import PATIENCE_S

PAGE = "docs/use/linux-hosts.md"
LONG_USER = "é" * 50  # sshd escapes each byte, and then truncates some of its messages
FAKE_PEER = "x from 10.0.0.1 port 1 ssh2"
FAKE_SUDO = " ; USER=nobody ; COMMAND=/usr/bin/ls"
FAKE_REQUEST = '] "GET /forged HTTP/1.1" 200 1 "-" "-'
LONG_DIRECTORY = f"/home/long{FAKE_SUDO} " + "/".join(["x" * 200] * 5)

#: The source address, user, method and number of tries of each unsuccessful connection.
FAILED_LOGINS = [
    ("127.0.0.2", "mira", "password", 3),
    ("127.0.0.2", "root", "password", 1),
    ("127.0.0.2", "admin", "password", 1),
    ("127.0.0.2", "guest", "password", 1),  # with an empty password
    ("127.0.0.3", FAKE_PEER, "password", 1),
    ("127.0.0.3", FAKE_PEER, "keyboard-interactive", 1),
    ("127.0.0.3", "x 10.0.0.1 port 1 [preauth]", "password", 1),
    ("127.0.0.3", "x rhost=10.0.0.1 user=root", "password", 1),
    ("127.0.0.3", " invalid user mira", "password", 1),
    ("127.0.0.4", "bo", "keyboard-interactive", 6),
    ("127.0.0.4", "admin", "keyboard-interactive", 2),
    ("127.0.0.5", LONG_USER, "password", 1),
    ("127.0.0.5", LONG_USER, "keyboard-interactive", 1),
    ("127.0.0.6", "x 10.0.0.1 port 1", "password", 2),
    ("127.0.0.6", "root", "keyboard-interactive", 1),
    ("::1", "bo", "password", 1),
]
REJECTED_KEYS = [("127.0.0.7", "mira"), ("127.0.0.7", FAKE_PEER)]
LOGINS = [
    ("127.0.0.8", "mira", "password"),
    ("127.0.0.8", "bo", "keyboard-interactive"),
    ("127.0.0.9", "deploy", "publickey"),
    ("127.0.0.9", "Deploy", "publickey"),
]


def use_ssh(host: Host) -> None:
    for source, user, method, tries in FAILED_LOGINS:
        host.ssh(source, user, method, succeeds=False, tries=tries)
    for source, user in REJECTED_KEYS:
        host.ssh(source, user, "publickey,password", succeeds=False, port=KEY_ONLY_PORT)
    for source, user, method in LOGINS:
        host.ssh(source, user, method, succeeds=True)


def use_sudo_and_su(host: Host) -> None:
    host.run_as("deploy", "sudo", "id")
    host.run_as("Deploy", "sudo", "id")
    host.run_as("mira", "sudo", "--user=bo", "id")
    host.run_as("mira", "sudo", "echo", " ; USER=nobody")
    host.run_as("mira", "sudo", "echo", "a\nb", cwd="/home/a\nb : c")
    host.run_as("mira", "sudo", "id", "-u", cwd="/home/a ; b")
    # These three are ambiguous.
    host.run_as("mira", "sudo", "echo", *FAKE_SUDO.split())
    host.run_as("mira", "sudo", "id", cwd=f"/home/x{FAKE_SUDO}")
    host.run_as("mira", "sudo", "A=b ; COMMAND=/usr/bin/ls", "id")
    # sudo splits this entry into three messages.
    host.run_as("deploy", "sudo", "echo", "x" * 920, "/etc/shadow")

    host.run_as("bo", "sudo", "--stdin", "id", code=1)
    host.run_as("mira", "sudo", "--stdin", "cat", "/etc/shadow", code=1)
    host.run_as("mira", "sudo", "--stdin", "cat", stdin="wrong", code=1)
    host.run_as("bo", "sudo", "--stdin", f"--user=x ; PWD=/{FAKE_SUDO}", "id", code=1)
    host.run_as("bo", "sudo", "--stdin", "--user=a=b", "id", code=1)

    # With the documented setting, a long directory name makes the entry ambiguous instead of forging its first part.
    host.run("tee", "--append", "/etc/sudoers", stdin=readme_block("syslog_maxlen", page=PAGE))
    host.run_as("mira", "sudo", "id", cwd=LONG_DIRECTORY)

    host.run_as("bo", "su", "--command=true", "mira")
    host.run_as("bo", "su", "--command=true", "root", stdin="wrong", code=1)
    host.run_as("bo", "bash", "-c", "exec -a 'su: pam_unix(sshd:auth): x' su -c true mira")


def use_nginx(host: Host) -> None:
    host.request("127.0.0.2", "/")
    host.request("127.0.0.2", "/api/orders?id=1")
    host.request("127.0.0.3", "/.env", "--user-agent", FAKE_REQUEST, "--referer", "\\")
    host.request("127.0.0.3", "/.git/config", "--user", f"x [{FAKE_REQUEST}:password")
    host.request("127.0.0.3", '/é"', "--user", " :password")
    host.request("127.0.0.3", '/ HTTP/1.1" 200 1')
    host.request("127.0.0.4", "/missing")


def rows(values: Iterable[str]) -> list[str]:
    return [f"{value} {count}" for value, count in Counter(values).items()]


FAILURES = rows(source for source, _, _, tries in FAILED_LOGINS for _ in range(tries))
ABORTED = [(source, user) for source, user, _, _ in FAILED_LOGINS] + REJECTED_KEYS
SSH_ANSWERS = {
    "Which addresses failed the most logins?": FAILURES,
    "Which nonexistent accounts were tried?": rows(
        user.replace("é", r"\\303\\251") for _, user in ABORTED if user not in ("mira", "bo", "root")
    ),
    "Who logged in, apart from the deploy account?": [
        "mira 127.0.0.8 password",
        "bo 127.0.0.8 keyboard-interactive/pam",
        "Deploy 127.0.0.9 publickey",
    ],
    "Which addresses disconnected without logging in?": rows(
        "-" if user == LONG_USER else source for source, user in ABORTED
    ),
}
SUDO_ANSWERS = {
    "Who ran sudo?": ["mira success 8", "deploy success 2", "Deploy success 1", "mira failure 2", "bo failure 3"],
    "What was run as root, apart from deployments?": [
        "Deploy /usr/bin/id",
        "mira /usr/bin/echo ' ; USER=nobody'",
        "mira /usr/bin/echo a#012b",
        "mira /usr/bin/id -u",
    ],
    "What did sudo deny, and why?": [
        "bo user NOT in sudoers /usr/bin/id",
        "mira command not allowed /usr/bin/cat /etc/shadow",
        "mira command not allowed /usr/bin/cat",
        "bo unknown user x -",
        "bo unknown user a=b -",
    ],
    "Who switched accounts with su?": ["bo mira success", "bo root failure"],
}
REVIEW = "Which entries need manual review?"
#: The expected rows by stream and question.
HOST_ANSWERS = {
    "journal": SSH_ANSWERS,
    "auth": SSH_ANSWERS | SUDO_ANSWERS,
    "reduced": {"How many logins failed per address, including repeats?": FAILURES},
    "access": {
        "Which addresses caused the most client errors?": ["127.0.0.3 4", "127.0.0.4 1"],
        "Which paths returned server errors?": ["/api/orders 1"],
        "Who looked for hidden files?": ["127.0.0.3 /.env 404", "127.0.0.3 /.git/config 404"],
    },
}

#: These are handwritten. The kernel's audit system has no namespaces, and pgaudit needs a database server.
SAMPLES = r"""
Mar 14 09:31:00 db-1 useradd[8]: new user: name=al, UID=1004, GID=1004, home=/home/al, shell=/bin/sh, from=none
Mar 14 09:31:05 db-1 usermod[9]: add 'al' to group 'wheel'
Mar 14 09:31:05 db-1 usermod[9]: add 'al' to shadow group 'wheel'
type=SYSCALL msg=audit(1741944600.123:481): syscall=257 success=yes auid=1000 uid=0 exe="/usr/bin/cat" key="identity"
type=PATH msg=audit(1741944600.123:481): item=0 name="/etc/shadow" nametype=NORMAL
type=PROCTITLE msg=audit(1741944600.123:481): proctitle=636174002F6574632F736861646F77
type=SYSCALL msg=audit(1741944600.123:482): syscall=257 success=yes auid=1000 uid=0 exe="/usr/bin/vi" key="identity"
type=PATH msg=audit(1741944600.123:482): item=0 name="/etc/passwd" nametype=NORMAL
{"timestamp":"2025-03-14 09:30:00.123 UTC","user":"bo","dbname":"shop","message":"AUDIT: \"DELETE FROM\npayments\""}
{"timestamp":"2025-03-14 09:31:00.123 UTC","user":"li","dbname":"shop","message":"AUDIT: \"SELECT * FROM\npayments\""}
"""
SAMPLE_ANSWERS = {
    "Which audit rules were triggered, and by which login user?": ["identity 1000 2"],
    "Which events accessed /etc/shadow?": ["1741944600.123:481"],
    "What happened in that event?": ["SYSCALL 1000 - -", "PATH - /etc/shadow -", "PROCTITLE - - cat /etc/shadow"],
    "Which accounts were created?": ["db-1 al 1004"],
    "Who became an administrator?": ["al success"],
    "Who deleted payments?": ["2025-03-14T09:30:00.123Z bo shop"],
}


def cookbook() -> dict[str, str]:
    """Return the shell commands by their question."""
    text = (ROOT / PAGE).read_text()
    commands = dict(re.findall(r"^# (.*\?)\n(replicad-cli .*(?:\n  .*)*)", text, re.MULTILINE))
    assert len(commands) == text.count("\nreplicad-cli ")
    return commands


class Log(NamedTuple):
    client: Client
    env: dict[str, str]

    def shell(self, script: str, *, stream: str, stdin: str = "") -> list[str]:
        """Run a script whose replicad-cli commands are limited to a stream, and return its output lines."""
        wrapper = f'replicad-cli() {{ command replicad-cli "$@" --stream={stream}; }}\n'
        command = ["bash", "-eo", "pipefail", "-c", wrapper + script]
        output = subprocess.check_output(command, input=stdin, env=self.env, text=True, timeout=PATIENCE_S)
        return output.replace("\t", " ").splitlines()

    def load(self, text: str, *, stream: str) -> None:
        self.shell("replicad-cli post --lines", stream=stream, stdin=text)

    def check(self, answers: dict[str, list[str]], *, stream: str) -> None:
        actual = {question: sorted(self.shell(cookbook()[question], stream=stream)) for question in answers}
        assert actual == {question: sorted(expected) for question, expected in answers.items()}


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Log]:
    directory = tmp_path_factory.mktemp("linux-hosts")
    with (
        running_cluster(directory / "dev", nodes=1) as cluster,
        Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        yield Log(client, programs_env(directory / "bin") | cluster.client_env())


@pytest.fixture(scope="module")
def host_log(log: Log, tmp_path_factory: pytest.TempPathFactory) -> Log:
    with running_host(tmp_path_factory.mktemp("host")) as host:
        use_ssh(host)
        use_sudo_and_su(host)
        use_nginx(host)
        for name, text in host.logs().items():
            log.load(text, stream=name)
    return log


def test_every_question_has_an_expected_result() -> None:
    assert set(cookbook()) == {REVIEW}.union(SAMPLE_ANSWERS, *HOST_ANSWERS.values())


@pytest.mark.parametrize("stream", HOST_ANSWERS)
def test_results_match_the_known_attempts(host_log: Log, stream: str) -> None:
    host_log.check(HOST_ANSWERS[stream], stream=stream)


def test_injected_values_never_become_fields(host_log: Log) -> None:
    forged = "source.ip:10.0.0.1 OR USER:nobody OR COMMAND:/usr/bin/ls OR url.path:/forged"
    assert host_log.client.count(forged).total == 0
    assert host_log.client.count("pam.service:sshd (process.name:su OR _COMM:su)").total == 0


def test_rsyslog_collapsed_a_repeated_failure(host_log: Log) -> None:
    assert host_log.client.count("event.action:ssh_login log.syslog.repeated:2").total == 1


@pytest.mark.parametrize("stream", ["auth", "journal"])
def test_every_sudo_and_su_attempt_is_parsed_or_listed_for_review(host_log: Log, stream: str) -> None:
    command = f"{cookbook()[REVIEW]} --output json"
    listed = {json.loads(line)["offset"] for line in host_log.shell(command, stream=stream)}
    parsed = {record.offset for record in host_log.client.list(query="user.effective.name:*")}
    records = host_log.client.list(query=f"@stream:{stream}")
    attempts = {record.offset for record in records if re.search(rb"PWD=|command continued|\(to ", record.payload)}
    assert len(attempts) == 16 + 2 + 3  # sudo, its continuations, and su
    assert attempts - parsed == attempts & listed


def test_multiline_audit_events(log: Log) -> None:
    log.load(SAMPLES.lstrip(), stream="samples")
    log.check(SAMPLE_ANSWERS, stream="samples")
