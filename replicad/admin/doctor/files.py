"""Check the node's files with the functions that the daemon uses at its start. All calls block."""

from __future__ import annotations

import codecs
import os
import shlex
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from replicad.admin.doctor.finding import Finding, Result, failed, from_error, ok, skipped, warning
from replicad.config.file import load_as_unit
from replicad.config.model import Config, Tls
from replicad.config.units import period_text
from replicad.errors import ConfigError, DamagedError, DataDirectoryError, DiskFullError, KeyFileError, StorageError
from replicad.files import exists, has_dev_cluster, our_user, unit_of
from replicad.node.missing_keys import missing_keys
from replicad.security import certificates, signing_key, tokens_file
from replicad.security.certificates import Identity
from replicad.services.retention.preview import preview_text
from replicad.storage import lock
from replicad.storage.data_dir import check_owner, log_files, reusable_bytes
from replicad.storage.errors import check_inodes
from replicad.storage.last_backup import last_backup_s
from replicad.transport import tls

SYSTEMD = Path("/run/systemd/system")  # exists if systemd runs: sd_booted(3)
DISK_WARNING_RATIO = 0.8  # as docs/operate/disk-space.md advises for monitoring

_AS_ROOT = "run this command as root"


@dataclass(slots=True)
class Site:
    """The node on this host: its config file, and what :func:`check_files` has read so far."""

    config_file: Path
    unit: str = ""  # the systemd unit that runs the node, without ".service"
    is_dev: bool = False  # the node belongs to `replicad dev`
    config: Config | None = None
    ca_pem: bytes = b""
    identity: Identity | None = None

    def start_command(self, node: str) -> str:
        """Return the command that starts the node."""
        if self.is_dev:
            return f"replicad dev start {node} --dir {shlex.quote(str(self.config_file.parent.parent))}"
        return (
            f"systemctl start {self.unit}" if self.unit else f"replicad --config {shlex.quote(str(self.config_file))}"
        )

    @property
    def read_log(self) -> str:
        """The advice to read the node's log."""
        if self.is_dev:
            return f"read its log: tail {shlex.quote(str(self.config_file.with_name('log')))}"
        return f"read its log: journalctl -u {self.unit} -n 50" if self.unit else "read its log, on standard error"


def check_files(site: Site) -> Iterator[Finding]:
    """Check the config and the files that it names, and put their content into ``site``."""
    path = site.config_file
    site.unit = unit_of(path) if exists(SYSTEMD) else ""
    with suppress(OSError):
        site.is_dev = has_dev_cluster(path.parent.parent)
    if _is_denied(path):
        yield failed("config", f"user {our_user()} may not read {path}", _AS_ROOT)
        return
    try:
        config = site.config = load_as_unit(path, site.unit)
    except ConfigError as exc:
        yield from (from_error("config", fault) for fault in exc.faults)
        return
    yield ok("config", f"{path}: node {config.node} of cluster {config.cluster}")
    data_dir = Path(config.data_dir)
    is_daemon = _owns(data_dir)
    # Under systemd the keys belong to root, and the daemon gets copies.
    can_read_keys = os.geteuid() == 0 or (is_daemon and not site.unit)
    yield _skip_if_denied("key", config.key_file, must_read=can_read_keys) or _key(config)
    if config.tls is not None:
        yield from _certificate(site, config, config.tls, can_read_keys=can_read_keys)
    codecs.lookup("ascii")  # imports a module, which the directory's owner may have no right to read
    with lock.as_owner_of(data_dir):  # root gets the daemon's permissions, and SQLite's files keep their owner
        if config.tokens_file:
            denied = _skip_if_denied("tokens", config.tokens_file, must_read=is_daemon)
            yield from [denied] if denied else _tokens(config)
        data = _data(config) if is_daemon else skipped("data", f"{data_dir} belongs to another user", _AS_ROOT)
        yield data
        yield _disk(config)
        yield from _log(config) if data.result is Result.OK else [skipped("log", "needs the data directory")]
        if config.retention and data.result is Result.OK:
            yield _retention(config, config.retention.keep_s)


def _owns(data_dir: Path) -> bool:
    """Return whether this process is root or has the daemon's user, as far as the data directory shows it."""
    try:
        return os.geteuid() in (0, data_dir.stat().st_uid)
    except OSError as exc:
        return not isinstance(exc, PermissionError)


def _is_denied(path: str | Path) -> bool:
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except OSError as exc:
        return isinstance(exc, PermissionError)
    return False


def _skip_if_denied(check: str, path: str, *, must_read: bool) -> Finding | None:
    """Return why the check is skipped if only the daemon can read the file. ``must_read``: we have its rights."""
    if path == os.devnull:
        return skipped(check, "the key is not in the config; systemd must pass it as a credential")
    if not must_read and _is_denied(path):
        return skipped(check, f"user {our_user()} may not read {path}", _AS_ROOT)
    return None


def _key(config: Config) -> Finding:
    try:
        signer = signing_key.load_signer(config.key_file, config.node)
        signing_key.check_matches(signer, config.this_node.signing_keys)
    except KeyFileError as exc:
        return from_error("key", str(exc))
    return ok("key", f"{config.key_file} matches the public key in the config")


def _certificate(site: Site, config: Config, section: Tls, *, can_read_keys: bool) -> Iterator[Finding]:
    now_s = time.time()
    with suppress(ConfigError):  # reported below
        site.ca_pem, _, _ = certificates.load_client(section.ca, "", "", now_s=now_s)
    try:
        identity = site.identity = tls.load(config, now_s=now_s)
    except ConfigError as exc:
        files = {"tls.certificate": section.certificate, "tls.key": section.key_file, "tls.ca": section.ca}
        for fault in exc.faults:
            file = files[fault.partition(":")[0]]
            yield _skip_if_denied("certificate", file, must_read=can_read_keys) or from_error("certificate", fault)
        return
    if identity is not None:
        until = f"{os.path.normpath(section.certificate)} is valid until {certificates.day(identity.expires_s)}"
        if tls.expiry_notice(identity.expires_s - now_s, section):
            yield warning("certificate", f"{until}, which is soon", "renew it: replicad-cli pki renew")
        else:
            yield ok("certificate", until)


def _tokens(config: Config) -> list[Finding]:
    try:
        principals = tokens_file.with_principals(config).principals
    except ConfigError as exc:
        return [from_error("tokens", fault) for fault in exc.faults]
    now_s = time.time()
    valid = {each.name for each in principals if not each.expired(now_s)}
    if expired := sorted({each.name for each in principals} - valid):
        remedy = "create a new token: replicad-cli tokens create NAME, or remove the entry: tokens revoke NAME"
        return [warning("tokens", f"{config.tokens_file}: expired: {', '.join(expired)}", remedy)]
    return [ok("tokens", f"{config.tokens_file} has {len(valid)} principal{'' if len(valid) == 1 else 's'}")]


def _data(config: Config) -> Finding:
    data_dir = Path(config.data_dir)
    try:
        lock.check_directory(data_dir)
        lock.check_one_instance(data_dir, config.node)
    except DataDirectoryError as exc:
        return from_error("data", str(exc))
    if not exists(data_dir):
        return ok("data", f"{data_dir} does not exist yet; the node creates it")
    for path in (*log_files(data_dir), data_dir / lock.LOCK_NAME):
        if exists(path) and not os.access(path, os.R_OK | os.W_OK, effective_ids=True):
            remedy = f"chown -R {our_user()}: {data_dir} && chmod -R u+rw {data_dir}"
            return failed("data", f"user {our_user()} may not write to {path}", remedy)
    return ok("data", f"{data_dir} is writable for user {our_user()}")


def _disk(config: Config) -> Finding:
    data_dir, reserve = Path(config.data_dir), config.limits.disk_reserve
    try:
        check_inodes(data_dir)
        found = os.statvfs(data_dir if exists(data_dir) else data_dir.parent)
    except DiskFullError as exc:
        return from_error("disk", str(exc))
    except OSError as exc:
        return skipped("disk", f"{data_dir}: {exc.strerror}")
    used, free = (found.f_blocks - found.f_bfree) * found.f_frsize, found.f_bavail * found.f_frsize
    reusable = reusable_bytes(data_dir)  # within the log's file
    used, free = used - reusable, free + reusable
    share = used / max(1, used + free)  # as df(1): without the blocks that only root may use
    text = f"{_size_text(free)} free, {share:.0%} used"
    remedy = f"enlarge the file system, or delete other files from it: df -h {data_dir}"
    if free < max(1, reserve):
        why = f"the node stores no records with less than limits.disk_reserve ({_size_text(reserve)})"
        return failed("disk", f"{text}: {why}", remedy)
    if found.f_files and (inodes := 1 - found.f_favail / found.f_files) >= DISK_WARNING_RATIO:
        return warning("disk", f"{text}; {inodes:.0%} of the inodes used", f"delete other files: df -i {data_dir}")
    return warning("disk", text, remedy) if share >= DISK_WARNING_RATIO else ok("disk", text)


def _size_text(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 30):.1f} GiB" if size_bytes >> 30 else f"{size_bytes >> 20} MiB"


def _log(config: Config) -> list[Finding]:
    """Check whose log it is, and that the config has its keys. The records are left to the scrub and to `verify`."""
    path, *_ = log_files(Path(config.data_dir))
    if not exists(path):
        return [ok("log", "the node has no log yet")]
    try:
        check_owner(path, cluster=config.cluster, node=config.node)
    except (DataDirectoryError, DiskFullError) as exc:
        return [from_error("log", str(exc))]
    except DamagedError as exc:
        return [failed("log", str(exc), "stop the node, and fetch the log from the others: replicad-cli rebuild")]
    except StorageError as exc:
        return [failed("log", str(exc), "check the free space, and look for disk errors: journalctl -k")]
    missing = [failed("log", each.fault, each.remedy) for each in missing_keys(config)]
    return missing or [ok("log", f"{path.name} belongs to this node, and the config has the keys that signed it")]


def _retention(config: Config, keep_s: float) -> Finding:
    text, backup_s = preview_text(config) or "nothing to drop", last_backup_s(Path(config.data_dir))
    if backup_s is not None and 2 * (age_s := time.time() - backup_s) > keep_s:
        why = f"the last backup is {period_text(age_s)} old, so records can be dropped before a backup has them"
        return warning("retention", f"{text}; {why}", "replicad-cli backup, and run it more often")
    return ok("retention", text)
