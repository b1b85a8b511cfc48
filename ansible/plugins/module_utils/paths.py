"""Check that a sandboxed service can use a custom directory."""

from __future__ import annotations

import re
import stat
from pathlib import Path, PurePath

from .data_dir import data_dir_of
from .host import CONFIG, UNIT, Host

HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 - by ProtectHome= and PrivateTmp=


def directory_problem(host: Host, directory: str, *, variable: str, user: str) -> str:
    """Return why the service that runs as ``user`` cannot use the directory in ``variable``, or ""."""
    if not PurePath(directory).is_absolute() or re.search(r"""[\s%"'\\:#]""", directory):
        return f"{variable} is {directory!r}. Use an absolute path without spaces, quotes or any of % \\ : #"
    path = host.path(directory).resolve()
    for hidden in HIDDEN:
        if host.path(hidden) in (path, *path.parents):
            return f"{variable} is under {hidden}, which the systemd sandbox hides. Use a directory under /srv or /var"
    for parent in path.parents:
        if parent not in host.path("/").parents and parent.exists() and not _can_enter(host, parent, user):
            return f"the {user} user cannot reach {directory}. Run chmod o+x {parent}, or change {variable}"
    return ""


def _can_enter(host: Host, directory: Path, user: str) -> bool:
    if directory.stat().st_mode & stat.S_IXOTH:
        return True
    # Groups and ACLs can also grant access.
    return host.run("runuser", "-u", user, "--", "test", "-x", str(directory)).returncode == 0


def data_dir_problem(host: Host, directory: str) -> str:
    """Return why ``directory`` cannot be the node's data directory, or ""."""
    configured = data_dir_of(host.text(CONFIG))
    if configured == str(PurePath(directory)):
        return ""
    if problem := directory_problem(host, directory, variable="replicad_data_dir", user="replicad"):
        return problem
    # deploy takes ownership of the directory, and decommission can delete everything in it.
    names = {path.name for path in host.path(directory).glob("*")} - {"lost+found"}
    if names and not names & {"log.db", "lock"}:
        return f"{directory} contains other files. Set replicad_data_dir to a dedicated directory"
    # A node that later starts with an abandoned log could vote, and lose records. This check comes last,
    # because its advice must not send the log to a directory that the other checks reject.
    if configured and host.path(f"{configured}/log.db").exists():
        return (
            f"its log is in {configured}, but replicad_data_dir is {directory}. Correct the variable. To move the log,"
            f" stop {UNIT}, move the directory, and run replicad.cluster.deploy with --limit for this host"
        )
    return ""
