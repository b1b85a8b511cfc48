"""Run the commands and examples in docs/ exactly as written. test_tour.py covers README.md and the walkthrough.

Each page's ``sh`` and ``python`` blocks run in order, against a cluster that all pages share. An HTML comment above a
block changes how it is handled:

- "not run: REASON" skips the block.
- "until Ctrl-C" interrupts the commands once they are working.
- "reload tokens.yaml" makes the test install that file on the nodes instead, because the block needs root and systemd.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from textwrap import dedent
from typing import NamedTuple

import pytest
import yaml

from replicad.dev import DevCluster
from replicad.dev.layout import DevNode, create
from tests.support.ports import free_ports
from tests.support.programs import ROOT, programs_env
from tests.support.waiting import PATIENCE_S, eventually_true

INTERRUPTED = 130
UNTIL_CTRL_C = "until Ctrl-C"
RELOAD_TOKENS = "reload tokens.yaml"
#: The node whose configuration stands in for /etc/replicad.yaml.
NODE = "node-3"
CONFIG = f"replicad-dev/{NODE}/replicad.yaml"
_BLOCK = re.compile(
    r"^ *(?:<!-- (?P<note>.+?) -->\n *)?```(?P<language>sh|python)\n(?P<text>.*?)^ *```$", re.DOTALL | re.MULTILINE
)


class Block(NamedTuple):
    note: str
    language: str
    text: str

    @property
    def is_run(self) -> bool:
        return not self.note.startswith("not run")


def blocks(page: Path) -> list[Block]:
    found = _BLOCK.finditer(page.read_text())
    return [Block(each["note"] or "", each["language"], dedent(each["text"])) for each in found]


PAGES = [page for section in ("use", "operate", "reference") for page in sorted(ROOT.glob(f"docs/{section}/*.md"))]


class Terminal:
    """Runs the blocks of the pages as a reader would, with a cluster in ./replicad-dev."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        ports = free_ports(9)
        made = create(directory / "replicad-dev", ports=ports[:3], mutual_ports=ports[3:6], metrics_ports=ports[6:])
        self.cluster = DevCluster(made)
        self._env = programs_env(directory / "bin") | {"PYTHONUNBUFFERED": "1"}
        self._home = directory
        self.dev = self.start("replicad dev", at_work=lambda said: "Ctrl-C stops all nodes" in said)

    def open_page(self, page: Path) -> None:
        """Have all nodes run, and change to a new directory for the files of this page."""
        if stopped := [node.name for node in self.cluster.nodes if self.cluster.pid(node.name) is None]:
            self.cluster.start(*stopped, timeout_s=PATIENCE_S)
        self.directory = self._home / f"{page.parent.name}-{page.stem}"
        self.directory.mkdir()
        (self.directory / "replicad-dev").symlink_to(self._home / "replicad-dev")
        (self.directory / "image.png").write_bytes(b"\x89PNG\r\n\x1a\n" + bytes(range(256)))
        (self.directory / "events.txt").write_text("".join(f"event {number}\n" for number in range(5000)))

    def run_block(self, block: Block) -> None:
        if block.note == RELOAD_TOKENS:
            for node in self.cluster.nodes:
                self._reload_tokens(node)
            return
        if block.language == "python":
            (self.directory / "example.py").write_text(self._on_real_ports(block.text))
            self._run_line(f"{sys.executable} example.py", block, at_work=lambda said: '"action":"login"' in said)
            return
        for line in re.split(r"\n(?! )", block.text.strip()):  # an indented line continues its command
            self._run_line(line, block, at_work=self._at_work(line))

    def _reload_tokens(self, node: DevNode) -> None:
        """Let a node accept the tokens of this page, beside the shared one."""
        config = yaml.safe_load(node.config_file.read_text())
        config["tokens_file"] = str(self.directory / "tokens.yaml")
        node.config_file.write_text(yaml.safe_dump(config))

        def reloads() -> int:
            return node.log_file.read_text().count("event=reloaded")

        before = reloads()
        self.cluster.send_signal(node.name, signal.SIGHUP)
        eventually_true(lambda: reloads() > before, what=f"reload of {node.name}")

    def _run_line(self, line: str, block: Block, *, at_work: Callable[[str], bool]) -> None:
        if block.note != UNTIL_CTRL_C:
            self.run(line)
        elif "replicad dev" not in line:  # that runs since the first page
            ended = self.press(self.start(line, at_work=at_work))
            assert block.language == "python" or ended == (INTERRUPTED if "replicad-cli" in line else 0), line

    def _at_work(self, line: str) -> Callable[[str], bool]:
        """Whether the output of a command that runs until Ctrl-C shows that it works."""
        if "replicad-cli tail" in line:
            return self._posted_is_there
        return lambda said: "event=listening" in said

    def _posted_is_there(self, said: str) -> bool:
        self.run("replicad-cli post 'a tail sees this'")  # every time: `--from end` may begin behind the first
        return "a tail sees this" in said

    def _on_real_ports(self, text: str) -> str:
        """Replace the documented ports (50052 and up) with the test cluster's ports."""
        for port, node in enumerate(self.cluster.nodes, start=50052):
            text = text.replace(f":{port}", f":{node.address.rpartition(':')[2]}")
        return text

    def _bash(self, line: str) -> list[str]:
        """The command for a line of a page, in a shell that has sourced replicad-dev/env."""
        line = self._on_real_ports(line).replace("/etc/replicad.yaml", CONFIG)
        if re.search(r"replicad-cli (backup|quarantine)", line):
            line += f" --config {CONFIG}"
        return ["bash", "-c", f". replicad-dev/env; {line}"]

    def run(self, line: str) -> None:
        ran = subprocess.run(
            self._bash(line),
            cwd=self.directory,
            env=self._env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE_S,
            check=False,
        )
        assert ran.returncode == 0, f"exit code {ran.returncode} of: {line}\n{ran.stdout}"
        if line.startswith("kill "):  # a reader gives the node time to end
            eventually_true(lambda: len(self.cluster.running()) < 3, what=f"end of the node: {line}")

    def start(self, line: str, *, at_work: Callable[[str], bool]) -> subprocess.Popen[bytes]:
        """Start a command that runs until Ctrl-C, and return it when its output shows that it works."""
        if line.startswith("replicad --config"):
            self.cluster.stop(NODE, timeout_s=PATIENCE_S)  # the command takes its place
        output_file = self.directory / "output"
        with output_file.open("wb") as output:
            started = subprocess.Popen(
                self._bash(f"exec {line}"),
                cwd=self.directory,
                env=self._env,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

        def look() -> bool:
            said = output_file.read_text()
            assert started.poll() is None, f"exit code {started.returncode} of: {line}\n{said}"
            return at_work(said)

        try:
            eventually_true(look, what=f"output of: {line}")
        except BaseException:
            started.kill()
            raise
        return started

    @staticmethod
    def press(process: subprocess.Popen[bytes]) -> int:
        """Press Ctrl-C, which reaches all processes of the terminal; return the exit code."""
        os.killpg(process.pid, signal.SIGINT)
        return process.wait(timeout=PATIENCE_S)


@pytest.fixture(scope="module")
def terminal(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    made = Terminal(tmp_path_factory.mktemp("pages"))
    try:
        yield made
        assert made.press(made.dev) == 0
        assert made.cluster.running() == {}
    finally:
        if made.dev.poll() is None:
            made.dev.kill()
        made.cluster.kill()


@pytest.mark.parametrize(
    "page",
    [page for page in PAGES if any(block.is_run for block in blocks(page))],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_every_command_and_example_on_a_page_works(terminal: Terminal, page: Path) -> None:
    terminal.open_page(page)
    for block in blocks(page):
        if block.is_run:
            terminal.run_block(block)


def test_every_command_of_the_cli_is_on_a_page() -> None:
    from replicad.cli.main import COMMANDS  # noqa: PLC0415 - the other tests only run the programs

    text = "\n".join(block.text for page in PAGES for block in blocks(page))
    assert [name for name in COMMANDS if f"replicad-cli {name}" not in text] == []
