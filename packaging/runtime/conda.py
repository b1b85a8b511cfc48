"""Lock and install the bundled CPython and its C libraries, which come from conda-forge.

Run this file to update the lock, or with --check to list the packages that have newer builds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from pathlib import Path

import rattler

PYTHON = "3.13"
GLIBC_MINOR = 28  # the oldest glibc 2.x that the runtime supports; debian/control has the same bound
PLATFORMS = {"amd64": "linux-64", "arm64": "linux-aarch64"}
CHANNEL = "conda-forge"
LOCK = Path(__file__).parents[2] / "requirements/runtime/conda.json"


def install(architecture: str, directory: Path, *, prefix: Path) -> None:
    """Install the locked packages in ``directory``, with ``prefix`` compiled into their files.

    Every download is verified against its SHA-256 hash. No program of the target architecture is run.
    """
    records = [_record(entry) for entry in json.loads(LOCK.read_text())[architecture]]
    installation = rattler.install(
        records,
        directory,
        platform=rattler.Subdir(PLATFORMS[architecture]),
        alternative_target_prefix=prefix,
        execute_link_scripts=False,
        show_progress=False,
    )
    asyncio.run(installation)


def _record(entry: dict[str, str]) -> rattler.RepoDataRecord:
    subdir, file_name = entry["file"].split("/")
    name, version, build = file_name.removesuffix(".conda").removesuffix(".tar.bz2").rsplit("-", 2)
    package = rattler.PackageRecord(
        name,
        version,
        rattler.BuildString(build),
        build_number=0,  # only the solver uses it
        subdir=subdir,
        sha256=bytes.fromhex(entry["sha256"]),
        license=entry["license"],
    )
    channel_url = rattler.Channel(CHANNEL).base_url
    return rattler.RepoDataRecord(package, file_name, channel_url + entry["file"], channel_url)


def _newest(architecture: str) -> list[dict[str, str]]:
    system = {"__unix": "0", "__linux": "4.18", "__glibc": f"2.{GLIBC_MINOR}"}
    virtual_packages = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in system.items()
    ]
    solution = rattler.solve(
        [CHANNEL],
        [f"python {PYTHON}.*"],
        platforms=[PLATFORMS[architecture], "noarch"],
        virtual_packages=virtual_packages,
    )
    return [
        {"file": f"{record.subdir}/{record.file_name}", "license": record.license, "sha256": record.sha256.hex()}
        for record in sorted(asyncio.run(solution), key=lambda record: record.file_name)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing; exit with 1 if the lock is outdated")
    arguments = parser.parse_args()
    newest = {architecture: _newest(architecture) for architecture in PLATFORMS}
    if not arguments.check:
        LOCK.write_text(json.dumps(newest, indent=2) + "\n")
        return
    locked = json.loads(LOCK.read_text())
    updates = {entry["file"] for name, entries in newest.items() for entry in entries if entry not in locked[name]}
    if updates:
        sys.exit("\n  ".join(["conda-forge has newer builds; run make lock to use them:", *sorted(updates)]))


if __name__ == "__main__":
    main()
