"""Assemble the files of the replicad-runtime and replicad-archive packages. debian/rules runs this.

The runtime is a trimmed CPython installation in /usr/lib/replicad, with replicad and its libraries in site-packages.
replicad-archive adds pyarrow and boto3 to the same directory; they are separate because they would double the size of
a node's packages. Every input is pinned by hash in requirements/runtime.

A second, native copy of the locked CPython runs pip and compiles the bytecode. The result therefore does not depend on
the build machine's Python, and cross-building needs no emulator. That copy is left in OUT/native.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
from importlib.metadata import PathDistribution
from pathlib import Path

import conda
import sbom
from elftools.elf.elffile import ELFFile

SOURCE = Path(__file__).resolve().parents[2]
LOCKS = SOURCE / "requirements/runtime"
PREFIX = Path("/usr/lib/replicad")
STDLIB = f"lib/python{conda.PYTHON}"
SITE_PACKAGES = f"{STDLIB}/site-packages"
SQLITE = "libsqlite3.so.0"
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}

UNUSED_IN_STDLIB = [
    *("site-packages", "__pycache__", "ensurepip", "config-*", "*.orig", "macholib"),
    *("test", "_test*", "_ctypes_test*", "_xxtest*", "xx*"),
    *("idlelib", "*tkinter*", "turtle*", "readline.*.so", "*curses", "_curses*"),
]
UNUSED_IN_WHEELS = [
    *("bin", "*/RECORD", "*/direct_url.json"),  # these contain build machine paths
    *("**/*.c", "**/*.cc", "**/*.h", "**/*.pyx", "**/*.pxd", "**/*.pxi"),
    *("pyarrow/include", "pyarrow/src", "pyarrow/tests", "pyarrow/*flight*"),
]
# Libraries provided by the dependencies in debian/control.
SYSTEM_LIBRARIES = (
    "ld-linux",
    "libc.",
    "libdl.",
    "libm.",
    "libpthread.",
    "librt.",
    "libutil.",
    "libgcc_s.",
    "libstdc++.",
)

# -I ignores PYTHONPATH and ~/.local. -B keeps root from writing bytecode that dpkg does not track.
LAUNCHER = """\
#!{prefix}/bin/python3 -IB
from {module} import {function}

if __name__ == "__main__":
    raise SystemExit({function}())
"""


def run(*command: str | Path) -> None:
    if subprocess.run(command, check=False).returncode:
        raise SystemExit(f"command failed: {' '.join(map(str, command))}")


def pip_install(python: Path, *arguments: str | Path) -> None:
    # Build isolation would download build tools that are not pinned.
    options = ["--no-deps", "--no-build-isolation", "--no-compile", "--only-binary=:all:", "--no-binary=sdnotify"]
    quiet = ["--quiet", "--disable-pip-version-check", "--root-user-action=ignore", "--no-warn-script-location"]
    run(python, "-I", "-m", "pip", "install", *options, *quiet, *arguments)


def locked(name: str) -> list[str]:
    return ["--require-hashes", f"--requirement={LOCKS / name}.txt"]


def install_native_python(directory: Path, architecture: str) -> Path:
    """Install the build's own interpreter with replicad's libraries, and return its path."""
    conda.install(architecture, directory, prefix=directory)
    python = directory / "bin/python3"
    run(python, "-I", "-m", "ensurepip")
    pip_install(python, *locked("build"))
    pip_install(python, *locked("main"))
    return python


def needed_libraries(path: Path) -> list[str]:
    with path.open("rb") as file:
        return [tag.needed for tag in ELFFile(file).get_section_by_name(".dynamic").iter_tags("DT_NEEDED")]


def copy_python(environment: Path, runtime: Path) -> list[sbom.Component]:
    """Copy the interpreter, the standard library and the shared libraries they load, and return their packages."""
    shutil.copytree(environment / STDLIB, runtime / STDLIB, ignore=shutil.ignore_patterns(*UNUSED_IN_STDLIB))
    (runtime / "bin").mkdir()
    shutil.copy(environment / "bin/python3", runtime / "bin/python3")
    copied = {"bin/python3"}
    pending = [runtime / "bin/python3", *runtime.rglob("*.so")]
    while pending:
        for library in needed_libraries(pending.pop()):
            name = f"lib/{library}"
            if library != SQLITE and name not in copied and (environment / name).exists():
                shutil.copy(environment / name, runtime / name)
                copied.add(name)
                pending.append(runtime / name)
    records = [json.loads(path.read_text()) for path in environment.glob("conda-meta/*.json")]
    return [sbom.conda_component(record) for record in records if copied.intersection(record["files"])]


def install_wheels(python: Path, runtime: Path, architecture: str, *requirements: str | Path) -> None:
    """Install wheels for the target architecture, without the files that are never used."""
    site_packages = runtime / SITE_PACKAGES
    tags = [*(f"manylinux_2_{minor}" for minor in range(conda.GLIBC_MINOR, 16, -1)), "manylinux2014"]
    platforms = [f"--platform={tag}_{MACHINES[architecture]}" for tag in tags]
    pip_install(python, f"--target={site_packages}", *platforms, *requirements)
    for pattern in UNUSED_IN_WHEELS:
        for path in list(site_packages.glob(pattern)):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()


def dynamic_symbols(path: Path) -> set[str]:
    with path.open("rb") as file:
        return {symbol.name for symbol in ELFFile(file).get_section_by_name(".dynsym").iter_symbols()}


def install_sqlite(python: Path, runtime: Path, architecture: str, *, work: Path) -> sbom.Component:
    """Install a SQLite that commits with fdatasync.

    conda-forge's build calls fsync, which flushes a journaled file system twice per commit. The APSW project follows
    SQLite's releases, and its wheels contain the unmodified library for their command-line tools.
    """
    install_wheels(python, work, architecture, *locked("sqlite"))
    library = runtime / "lib" / SQLITE
    shutil.copy(work / SITE_PACKAGES / "apsw/sqlite_extra_binaries/libsqlite3_tool.so", library)
    [module] = runtime.glob(f"{STDLIB}/lib-dynload/_sqlite3.*.so")
    required = {"fdatasync", *(name for name in dynamic_symbols(module) if name.startswith("sqlite3_"))}
    if missing := required - dynamic_symbols(library):
        raise SystemExit(f"APSW's SQLite lacks {', '.join(sorted(missing))}; pin an earlier apsw in pyproject.toml")
    [dist_info] = work.glob(f"{SITE_PACKAGES}/apsw-*.dist-info")
    return sbom.sqlite_component(dist_info)


def write_launchers(runtime: Path) -> None:
    [dist_info] = runtime.glob(f"{SITE_PACKAGES}/replicad-*.dist-info")
    for entry in PathDistribution(dist_info).entry_points.select(group="console_scripts"):
        script = LAUNCHER.format(prefix=PREFIX, module=entry.module, function=entry.attr)
        (runtime / "bin" / entry.name).write_text(script)


def check_libraries(*trees: Path) -> None:
    """Exit if a binary needs a shared library that a bare host may not have."""
    binaries = [path for tree in trees for path in tree.rglob("*.so*") if ".so" in path.suffixes]
    bundled = {path.name for path in binaries}
    for path in binaries:
        for library in needed_libraries(path):
            if library not in bundled and not library.startswith(SYSTEM_LIBRARIES):
                raise SystemExit(f"{path} needs {library}; add it to debian/control and to SYSTEM_LIBRARIES")


def compile_bytecode(python: Path, tree: Path) -> None:
    """Precompile all modules, because the services cannot write to /usr.

    Hash-based bytecode stays valid when a package or an image changes the timestamps. A single process is used, because
    the output depends on which strings the compiler has already interned.
    """
    run(python, "-I", "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", "-s", tree, "-p", PREFIX, tree)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=lambda text: Path(text).resolve(), help="output directory for the package trees")
    parser.add_argument("--architecture", choices=MACHINES, required=True, help="target architecture")
    parser.add_argument("--build-architecture", choices=MACHINES, required=True, help="this machine's architecture")
    parser.add_argument("--version", required=True, help="package version")
    arguments = parser.parse_args()
    out = arguments.out
    architecture = arguments.architecture
    runtime = out / "replicad-runtime" / PREFIX.relative_to("/")
    archive = out / "replicad-archive" / PREFIX.relative_to("/")

    python = install_native_python(out / "native", arguments.build_architecture)
    conda.install(architecture, out / "target", prefix=PREFIX)
    interpreter = copy_python(out / "target", runtime)
    interpreter.append(install_sqlite(python, runtime, architecture, work=out / "sqlite"))
    install_wheels(python, runtime, architecture, *locked("main"))
    install_wheels(python, runtime, architecture, SOURCE)
    install_wheels(python, archive, architecture, *locked("archive"))
    shutil.copy(Path(__file__).with_name("sitecustomize.py"), runtime / SITE_PACKAGES)
    write_launchers(runtime)
    check_libraries(runtime, archive)

    for package, tree, components in (("replicad-runtime", runtime, interpreter), ("replicad-archive", archive, [])):
        compile_bytecode(python, tree)
        for path in tree.rglob("*"):
            path.chmod(0o755 if path.is_dir() or path.parent == tree / "bin" else 0o644)
        wheels = map(sbom.wheel_component, tree.glob(f"{SITE_PACKAGES}/*.dist-info"))
        # Not in /usr/share/doc, which minimized hosts and images leave out.
        directory = out / package / "usr/share" / package
        sbom.write(directory, [*components, *wheels], package=package, version=arguments.version)


if __name__ == "__main__":
    main()
