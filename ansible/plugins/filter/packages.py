"""Decide which packages a host needs, and check that they can be installed.

All of a host's packages depend on the exact version of replicad-runtime, so they are always installed together. Adding
one in a newer version would upgrade and restart the node without the checks of the upgrade playbook.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path

from ..module_utils.host import PREVIOUS_RELEASE, RUNTIME, is_supported
from ..module_utils.shapes import Json, Survey
from .checks import listed

GROUP_PACKAGES = {
    "replicad": ("replicad", "replicad-cli"),
    "replicad_gateways": ("replicad-gateway",),
    "replicad_archivers": ("replicad-archive",),
    "replicad_auditors": ("replicad-cli",),
    # tasks/imports.yml implies these groups. The archiver's package contains boto3.
    "replicad_directory_imports": ("replicad-cli",),
    "replicad_bucket_imports": ("replicad-cli", "replicad-archive"),
}


@dataclass
class Plan:
    """The installation plan that tasks/install.yml carries out on one host."""

    packages: list[str]  # required or already present, excluding the runtime
    missing: list[str]  # the packages that are not fully installed
    installed: str  # the installed version, or a space-separated list if the packages differ
    version: str = ""  # the version to install; empty for the newest one in apt
    files: list[str] = field(default_factory=list)  # .deb files to copy from the controller and install
    names: list[str] = field(default_factory=list)  # packages to install from a repository, as NAME or NAME=VERSION
    problem: str = ""  # why nothing can be installed, with the remedy


def package_plan(
    host: Survey, groups: list[str], *, deb_dir: str, version: str | float, state: str, any_system: bool
) -> Json:
    """Return a host's Plan as a dict.

    Args:
        host: The result of the host_info module.
        groups: The host's inventory groups.
        deb_dir: replicad_deb_dir.
        version: replicad_package_version.
        state: replicad_package_state.
        any_system: replicad_any_system.
    """
    is_upgrade = state == "latest"
    needed = {name for group in groups for name in GROUP_PACKAGES.get(group, ())}
    known = dict.fromkeys(name for names in GROUP_PACKAGES.values() for name in names)
    packages = [name for name in known if name in {*needed, *host["unpacked"]}]
    plan = Plan(
        packages,
        missing=[name for name in packages if name not in host["versions"]],
        installed=" ".join(sorted({host["versions"][name] for name in packages if name in host["versions"]})),
    )
    if not needed:
        return asdict(plan)
    try:
        if plan.missing or is_upgrade:
            if host["system_problem"] and not any_system:
                raise ValueError(f"{host['system_problem']}. To try anyway, set replicad_any_system=true")
            _choose_sources(plan, host, deb_dir=deb_dir, version=str(version), is_upgrade=is_upgrade)
        elif deb_dir:
            plan.version = listed(_version(file) for file in _debs(deb_dir, packages[0], host["architecture"]))
    except (OSError, ValueError) as error:
        plan.problem = str(error)
    return asdict(plan)


def _choose_sources(plan: Plan, host: Survey, *, deb_dir: str, version: str, is_upgrade: bool) -> None:
    """Set the plan's version, and its files or names. Raises ValueError."""
    kept_version = "" if is_upgrade else plan.installed
    names = [RUNTIME, *plan.packages]
    upgrade_first = f"Run replicad.cluster.upgrade, which also installs {listed(plan.missing)}"
    if " " in kept_version:
        raise ValueError(f"replicad {kept_version} is installed. {upgrade_first}")
    if deb_dir:
        files = _local_files(deb_dir, names, host["architecture"])
        plan.version = _version(files[RUNTIME])
        if kept_version not in ("", plan.version):
            raise ValueError(f"replicad {kept_version} is installed, but {deb_dir} has {plan.version}. {upgrade_first}")
        plan.files = [str(file) for name, file in files.items() if host["versions"].get(name) != plan.version]
    elif kept_version or version:
        plan.version = kept_version or version
        _reject_old_release(plan.version, "replicad_package_version")
        if "-" not in plan.version:
            raise ValueError(f"replicad_package_version must include the package revision, as in {plan.version}-1")
        plan.names = [f"{name}={plan.version}" for name in names]
    else:
        plan.names = names if is_upgrade else plan.packages
    if held := [name for name in names if name in host["held"] and host["versions"].get(name) != plan.version]:
        raise ValueError(f"its packages are on hold. Run `apt-mark unhold {' '.join(held)}` on the host")


def _local_files(directory: str, names: list[str], architecture: str) -> dict[str, Path]:
    """Map each package to its .deb file. Raises ValueError unless all files exist and have the same version."""
    files = {name: _debs(directory, name, architecture) for name in names}
    versions = {_version(file) for candidates in files.values() for file in candidates}
    source = f"replicad_deb_dir ({directory} on the controller)"
    if len(versions) > 1:
        raise ValueError(f"{source} contains versions {listed(versions)}. Keep only the one to install")
    for version in versions:
        _reject_old_release(version, source)
    if missing := [name for name in names if not files[name]]:
        raise ValueError(
            f"{source} does not contain {listed(missing)} for {architecture}. To build the packages in build/deb, run"
            f" `make deb ARCHS={architecture}` in replicad's source tree. On systems other than Debian and Ubuntu, run"
            " `docker build --file packaging/container/Dockerfile --target packages --output build/deb .`"
        )
    if truncated := [file.name for candidates in files.values() for file in candidates if _is_truncated(file)]:
        raise ValueError(f"{listed(truncated)} in {source} is incomplete. Copy or build it again")
    return {name: candidates[0] for name, candidates in files.items()}


def _is_truncated(path: Path) -> bool:
    """Return whether the file ends before the three members that deb(5) requires. The controller may not have dpkg."""
    end = len("!<arch>\n")
    with path.open("rb") as file:
        for _ in range(3):
            file.seek(end + end % 2)  # ar aligns its 60-byte headers to even offsets
            size = file.read(60)[48:58].strip()
            if not size.isdigit():
                return True
            end = file.tell() + int(size)
    return path.stat().st_size < end


def _reject_old_release(version: str, source: str) -> None:
    if not is_supported(version):
        raise ValueError(
            f"{source} selects replicad {version}, but this collection installs only {PREVIOUS_RELEASE} or later"
        )


def _debs(directory: str, name: str, architecture: str) -> list[Path]:
    path = Path(directory).expanduser().absolute()
    return [*path.glob(f"{name}_*_all.deb"), *path.glob(f"{name}_*_{architecture}.deb")]


def _version(file: Path) -> str:
    return file.name.split("_")[1]


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"package_plan": package_plan}
