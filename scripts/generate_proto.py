"""Generate the *_pb2.py and .pyi from proto/, or check that the committed files are up to date.

Generated code does not run on a protobuf older than its protoc, so protoc is as old as the minimum in pyproject.toml.
Its package conflicts with the node's protobuf, so this script installs it under build/.

There are no *_pb2_grpc.py stubs, because the table in replicad/wire/rpcs.py lets us send bytes without parsing them.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PROTO = ROOT / "proto"
GRPCIO_TOOLS = "1.71.2"  # contains protoc 29.0
NEWEST_PYTHON = (3, 13)  # for which that release has wheels


def install_protoc() -> Path:
    """Install grpcio-tools if necessary, and return its directory. Raises CalledProcessError if pip fails."""
    directory = ROOT / "build" / f"protoc-{GRPCIO_TOOLS}-{sys.implementation.cache_tag}"
    if not (directory / "grpc_tools").exists():
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--only-binary=:all:"]
        subprocess.run([*pip, "--no-deps", f"--target={directory}", f"grpcio-tools=={GRPCIO_TOOLS}"], check=True)
    return directory


def generate(out: Path) -> None:
    """Write the generated modules under ``out``. Raises CalledProcessError if protoc fails."""
    protos = sorted(str(path) for path in PROTO.rglob("*.proto"))
    protoc = [sys.executable, "-m", "grpc_tools.protoc"]
    options = [f"-I{PROTO}", f"--python_out={out}", f"--pyi_out={out}"]
    subprocess.run([*protoc, *options, *protos], env={**os.environ, "PYTHONPATH": str(install_protoc())}, check=True)


def generated(top: Path) -> dict[str, str]:
    """Return the contents of the generated modules under ``top``, keyed by relative path."""
    return {str(path.relative_to(top)): path.read_text() for path in top.glob("replicad/**/v1/*_pb2.py*")}


def differences(committed: dict[str, str], fresh: dict[str, str]) -> list[str]:
    """Return a line for each file that differs from protoc's output."""
    return [
        f"{name}: {'missing' if name not in committed else 'stale' if name in fresh else 'has no .proto'}"
        for name in sorted(committed.keys() | fresh.keys())
        if committed.get(name) != fresh.get(name)
    ]


def write(committed: dict[str, str], fresh: dict[str, str]) -> None:
    """Replace the committed modules with the fresh ones. Each file is replaced atomically."""
    for name in committed.keys() - fresh.keys():
        (ROOT / name).unlink()
    for name, text in fresh.items():
        if committed.get(name) != text:
            temporary = (ROOT / name).with_suffix(".new")
            temporary.write_text(text)
            temporary.replace(ROOT / name)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Generate Python modules from proto/.")
    parser.add_argument("--check", action="store_true", help="only check that the generated code is up to date")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    if sys.version_info[:2] > NEWEST_PYTHON:
        remedy = "run `make PYTHON=python3.13 VENV=.venv-3.13 proto`"
        print(f"skipped, because protoc has no wheel for this Python; {remedy}", file=sys.stderr)
        return 0 if options.check else 1
    committed = generated(ROOT)
    with tempfile.TemporaryDirectory() as directory:
        try:
            generate(Path(directory))
        except subprocess.CalledProcessError as error:
            return error.returncode  # pip or protoc has printed the error
        fresh = generated(Path(directory))
    stale = differences(committed, fresh)
    if not options.check:
        write(committed, fresh)
    print(*stale or ["generated code is up to date"], sep="\n")
    if stale and options.check:
        print("check-proto: run `make proto` and commit the result", file=sys.stderr)
    return 1 if stale and options.check else 0


if __name__ == "__main__":
    sys.exit(main())
