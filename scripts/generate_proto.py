"""Generate the *_pb2.py and .pyi from proto/, or check that the committed files are up to date.

Generated code does not run on a protobuf older than its protoc. So this uses protoc 3.21, the version of Debian 12
(docs/understand/adr/0003).

protoc comes from grpcio-tools 1.51.1. Its requirements conflict with ours, so it is installed with --no-deps into a
separate directory. It has no wheel for Python 3.12 and newer; there, Debian's protobuf-compiler 3.21 is used.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PROTO = ROOT / "proto"

GRPCIO_TOOLS = "grpcio-tools==1.51.1"
NEWEST_PYTHON_WITH_WHEEL = (3, 11)
PROTOC_SERIES = "3.21"

#: Like grpc_tools.protoc, but without pkg_resources, which newer setuptools do not have.
RUN_GRPCIO_TOOLS = """
import sys
sys.path.insert(0, sys.argv[1])
from grpc_tools import _protoc_compiler
sys.exit(_protoc_compiler.run_main([argument.encode() for argument in ["protoc", *sys.argv[2:]]]))
"""


class NoProtocError(Exception):
    """There is no protoc of the required version."""


def installed_grpcio_tools(directory: Path) -> list[str] | None:
    """Return the command for grpcio-tools in ``directory``, installed if missing; None without a wheel."""
    if sys.version_info[:2] > NEWEST_PYTHON_WITH_WHEEL:
        return None
    if not (directory / "grpcio_tools-1.51.1.dist-info").is_dir():
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--only-binary", ":all:"]
        if subprocess.run([*pip, "--upgrade", "--target", str(directory), GRPCIO_TOOLS], check=False).returncode:
            return None
    return [sys.executable, "-c", RUN_GRPCIO_TOOLS, str(directory), f"-I{directory / 'grpc_tools' / '_proto'}"]


def system_protoc() -> list[str] | None:
    """Return the installed protoc if it has the required version."""
    if not (protoc := shutil.which("protoc")):
        return None
    version = subprocess.run([protoc, "--version"], capture_output=True, text=True, check=False).stdout
    return [protoc] if re.search(rf"\b{re.escape(PROTOC_SERIES)}\.\d+\b", version) else None


def find_protoc(directory: Path) -> list[str]:
    """Return the command that runs protoc. Raises NoProtocError."""
    if command := installed_grpcio_tools(directory) or system_protoc():
        return command
    raise NoProtocError(
        f"protoc {PROTOC_SERIES} not found, and {GRPCIO_TOOLS} cannot be installed for Python {sys.version.split()[0]};"
        " on Debian: sudo apt install protobuf-compiler libprotobuf-dev"
    )


def generate(protoc: list[str], out: Path) -> None:
    """Write the generated modules below ``out``. Raises CalledProcessError if protoc reports an error."""
    protos = sorted(str(path) for path in PROTO.rglob("*.proto"))
    subprocess.run([*protoc, f"-I{PROTO}", f"--python_out={out}", f"--pyi_out={out}", *protos], check=True)


def generated(top: Path) -> dict[str, str]:
    """Return the generated modules below ``top`` by relative path."""
    return {str(path.relative_to(top)): path.read_text() for path in top.glob("replicad/**/v1/*_pb2.py*")}


def differences(committed: dict[str, str], fresh: dict[str, str]) -> list[str]:
    """Return a line for each file that differs from protoc's output."""
    return [
        f"{name}: {'missing' if name not in committed else 'stale' if name in fresh else 'has no .proto'}"
        for name in sorted(committed.keys() | fresh.keys())
        if committed.get(name) != fresh.get(name)
    ]


def write(committed: dict[str, str], fresh: dict[str, str]) -> None:
    """Replace the committed modules with the new ones, each file atomically."""
    for name in committed.keys() - fresh.keys():
        (ROOT / name).unlink()
    for name, text in fresh.items():
        if committed.get(name) != text:
            temporary = (ROOT / name).with_suffix(".new")
            temporary.write_text(text)
            temporary.replace(ROOT / name)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Generate Python modules from proto/.")
    parser.add_argument("--check", action="store_true", help="change nothing; fail unless the code is up to date")
    parser.add_argument(
        "--tools",
        type=Path,
        default=Path(sys.prefix) / "protoc",
        metavar="DIR",
        help=f"directory for {GRPCIO_TOOLS} (default: %(default)s)",
    )
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    try:
        protoc = find_protoc(options.tools)
    except NoProtocError as error:
        if not options.check:
            print(f"generate_proto: {error}", file=sys.stderr)
            return 1
        print(f"check-proto: SKIPPED, generated code was not compared: {error}", file=sys.stderr)
        return 0

    committed = generated(ROOT)
    with tempfile.TemporaryDirectory() as directory:
        try:
            generate(protoc, Path(directory))
        except subprocess.CalledProcessError as error:
            return error.returncode  # protoc has printed the error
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
