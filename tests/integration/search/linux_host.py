"""Run real sshd, sudo, su, nginx, journald and rsyslog processes in private namespaces, and collect their logs."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S, eventually_true

KEY_ONLY_PORT = 2222

_RSYSLOG = ROOT / "build/shippers/rsyslog"
_PROGRAMS = ("sshd", "ssh", "sudo", "nginx", "curl", "ip", "journalctl", _RSYSLOG / "usr/sbin/rsyslogd")
_ENV = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
_UNSHARE = ["unshare", "--mount", "--net", "--uts", "--pid", "--kill-child", "--mount-proc"]


class Host:
    """A host with the users mira, deploy and Deploy, who may use sudo, and bo, who may not. Passwords are "right"."""

    def __init__(self, unshare_pid: int, directory: Path) -> None:
        self._directory = directory
        self._enter = ["nsenter", f"--target={unshare_pid}", "--mount", "--net", "--uts"]
        self._enter.append(f"--pid=/proc/{unshare_pid}/ns/pid_for_children")

    def run(self, *command: str, stdin: str = "", code: int = 0) -> str:
        """Run a command as root, assert its exit code, and return its output."""
        process = subprocess.run(
            [*self._enter, *command],
            input=stdin,
            env=_ENV,
            capture_output=True,
            text=True,
            errors="replace",
            start_new_session=True,  # keeps password prompts away from the developer's terminal
            timeout=PATIENCE_S,
            check=False,
        )
        assert process.returncode == code, process
        return process.stdout

    def run_as(self, user: str, *command: str, cwd: str = "/home", stdin: str = "right", code: int = 0) -> None:
        self.run("mkdir", "-p", cwd)
        as_user = ["setpriv", f"--reuid={user}", "--regid=users", "--clear-groups"]
        self.run("env", f"--chdir={cwd}", *as_user, *command, stdin=f"{stdin}\n", code=code)

    def ssh(self, source: str, user: str, method: str, *, succeeds: bool, tries: int = 1, port: int = 22) -> None:
        """Connect from the loopback address ``source``, and authenticate with a valid or invalid credential."""
        # ssh rejects unusual user names on its command line, but not in a file.
        (self._directory / "ssh_config").write_text(f"""
            User "{user}"
            BindAddress {source}
            Port {port}
            PreferredAuthentications {method}
            NumberOfPasswordPrompts {tries}
            IdentityFile /run/{"known" if succeeds else "unknown"}
            StrictHostKeyChecking no
            UserKnownHostsFile /dev/null
        """)
        password = "right" if succeeds else "wrong"
        if user == "guest":
            password = ""
        env = ["env", "SSH_ASKPASS=/run/askpass", "SSH_ASKPASS_REQUIRE=force", f"PASSWORD={password}"]
        server = "::1" if ":" in source else "127.0.0.1"
        self.run(*env, "ssh", "-F/var/log/ssh_config", server, "true", code=0 if succeeds else 255)
        eventually_true(lambda: self._processes("sshd") == 1, what="sshd has logged the end of the connection")

    def request(self, source: str, target: str, *options: str) -> None:
        self.run("curl", "-qsS", "--interface", source, "--request-target", target, *options, "http://127.0.0.1")

    def logs(self) -> dict[str, str]:
        """Wait until everything has been logged, and return the content of each log by name."""
        self.run("nginx", "-s", "quit")
        eventually_true(lambda: not self._processes("nginx"), what="nginx has exited")
        self.run("logger", "--priority=auth.info", "end of test")
        logs = {"access": self._read("access")}
        for name in ("auth", "reduced", "journal"):
            logs[name] = self._read_to_end(name)
        return logs

    def _read_to_end(self, name: str) -> str:
        eventually_true(lambda: "end of test" in self._read(name), what=f"the last message is in {name}")
        return self._read(name)

    def _read(self, name: str) -> str:
        if name == "journal":
            return self.run("journalctl", "--all", "--output=json")
        return (self._directory / f"{name}.log").read_text()

    def _processes(self, name: str) -> int:
        return self.run("ps", "-e", "-o", "comm").count(name)


@contextmanager
def running_host(directory: Path, root: Path = _RSYSLOG) -> Iterator[Host]:
    """Start a host that logs to ``directory``, or skip the test if that is not possible here.

    If ``root`` is the root file system of another release, the host runs that release's programs.
    """
    if missing := [str(name) for name in _PROGRAMS if not shutil.which(name, path=_ENV["PATH"])]:
        pytest.skip(f"{', '.join(missing)} not installed; run make test-programs")
    if os.geteuid() != 0 or subprocess.run([*_UNSHARE, "true"], check=False).returncode != 0:
        pytest.skip("creating namespaces requires root")
    command = [*_UNSHARE, "bash", str(Path(__file__).with_suffix(".sh")), str(root)]
    with subprocess.Popen(command, cwd=directory, env=_ENV, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        host = Host(process.pid, directory)
        for address in ("/dev-log", "[::]:22 ", "0.0.0.0:2222 "):
            _wait_for_socket(host, address)
        yield host


def _wait_for_socket(host: Host, address: str) -> None:
    eventually_true(lambda: address in host.run("ss", "--all", "--numeric"), what=f"a socket is bound to {address}")
