"""A forked program must behave like a newly started one; see tests/support/preloaded.py."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from tests.support.commandline import CommandLine, read_lines


@pytest.mark.parametrize("is_forked", [True, pytest.param(False, marks=pytest.mark.real_startup)])
def test_a_program_has_its_own_environment_streams_and_exit_status(
    cluster: DevCluster, tmp_path: Path, is_forked: bool
) -> None:
    cli = CommandLine(cluster.client_env(), cwd=tmp_path)

    [posted] = cli.objects("post", "--lines", stdin=b"from standard input\n")
    arguments = ("tail", f"--from={posted['offset']}")
    with cli.started(*arguments) as process:
        assert "from standard input" in read_lines(process.stdout, 1)[0]
        proc = Path(f"/proc/{process.pid}")
        assert (proc / "cwd").resolve() == tmp_path.resolve()
        assert (proc / "cmdline").read_text().rstrip("\0").endswith("\0".join(arguments))
        # The kernel reports the environment of the last exec, which for a forked program is the server's.
        assert ("REPLICAD_ADDRESS" not in (proc / "environ").read_text()) == is_forked
        process.kill()
        assert process.wait() == -signal.SIGKILL
