"""Load the file that contains the erasure orders (:mod:`replicad.log.erasure`)."""

from __future__ import annotations

import os
import stat
from dataclasses import replace
from pathlib import Path

from replicad.config.model import Config
from replicad.errors import ConfigError, KeyFileError
from replicad.files import ROOT_UID, access_of_others
from replicad.log.erasure import Orders, parse_orders
from replicad.security.key_files import read_file

MAX_BYTES = 64 << 20  # about 2.5 million records; nodes keep the whole file in memory


def with_orders(config: Config) -> Config:
    """Return the config with the orders from its ``erasures_file``. Raises ConfigError."""
    if not config.erasures_file:
        return config
    return replace(config, orders=load(Path(config.erasures_file)))


def load(path: Path) -> Orders:
    """Load an order file. Raises ConfigError if it is missing, malformed or writable by other users."""
    try:
        status, content = read_file(
            path,
            "erasures file",
            at_most=MAX_BYTES,
            if_missing="copy it from another node, or create an empty file if nothing has been erased",
            if_denied="chgrp {user} {path} && chmod 640 {path}",
        )
    except KeyFileError as exc:
        raise ConfigError([str(exc)]) from exc
    if access_of_others(path, status) & (stat.S_IWGRP | stat.S_IWOTH):
        raise ConfigError([f"{path}: other users could add erasure orders to this file; run `chmod go-w {path}`"])
    if status.st_uid not in (ROOT_UID, os.geteuid()):
        raise ConfigError([f"{path}: user {status.st_uid} could add erasure orders to it; run `chown root {path}`"])
    try:
        return parse_orders(content)
    except ValueError as exc:
        raise ConfigError([f"{path}: {exc}; restore the file as `replicad-cli erase` wrote it"]) from exc
