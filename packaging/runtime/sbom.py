"""Write a package's software bill of materials (CycloneDX), and collect the licenses of its bundled components."""

from __future__ import annotations

import json
import re
import shutil
from dataclasses import dataclass, field
from importlib.metadata import PathDistribution
from pathlib import Path

# Vulnerability databases do not index conda packages, so scanners need the upstream vendor and product.
CPE_PRODUCTS = {
    "bzip2": "bzip:bzip2",
    "libexpat": "libexpat_project:libexpat",
    "libffi": "libffi_project:libffi",
    "liblzma": "tukaani:xz",
    "libsqlite": "sqlite:sqlite",
    "libzlib": "zlib:zlib",
    "openssl": "openssl:openssl",
    "python": "python:python",
}
PUBLIC_DOMAIN = "blessing"  # SQLite's SPDX identifier; there is no license text to ship


@dataclass(frozen=True)
class Component:
    """A bundled conda package or wheel."""

    name: str
    version: str
    purl: str
    license: str
    license_files: dict[Path, Path]  # by relative destination
    extra_fields: dict[str, object] = field(default_factory=dict)


def conda_component(record: dict) -> Component:
    """Describe an installed conda package, given its record in conda-meta."""
    name = record["name"]
    version = record["version"]
    extra_fields = {"hashes": [{"alg": "SHA-256", "content": record["sha256"]}]}
    if name in CPE_PRODUCTS:
        extra_fields["cpe"] = _cpe(name, version)
    package = Path(record["extracted_package_dir"])
    licenses = _files(package / "info/licenses") | _files(package / "share/licenses")
    purl = f"pkg:conda/{name}@{version}?build={record['build']}&channel=conda-forge&subdir={record['subdir']}"
    return Component(name, version, purl, record["license"], licenses, extra_fields)


def wheel_component(dist_info: Path) -> Component:
    """Describe an installed wheel."""
    metadata = PathDistribution(dist_info).metadata
    name = re.sub("[-_.]+", "-", metadata["Name"]).lower()
    version = metadata["Version"]
    # Wheels that predate PEP 639 have free-form license metadata, and no directory for the license files.
    classifiers = [line.split(" :: ")[-1] for line in metadata.get_all("Classifier", []) if line.startswith("License")]
    license_name = metadata.get("License-Expression") or ", ".join(classifiers) or metadata.get("License", "")
    licenses = _files(dist_info / "licenses") or _files(dist_info, "LICEN*") | _files(dist_info, "NOTICE*")
    return Component(name, version, f"pkg:pypi/{name}@{version}", license_name.partition("\n")[0], licenses)


def sqlite_component(apsw_dist_info: Path) -> Component:
    """Describe the SQLite library from an APSW wheel, whose version is SQLite's followed by a release number."""
    wheel = wheel_component(apsw_dist_info)
    version, _, _ = wheel.version.rpartition(".")
    return Component("libsqlite", version, wheel.purl, PUBLIC_DOMAIN, {}, {"cpe": _cpe("libsqlite", version)})


def _cpe(name: str, version: str) -> str:
    return f"cpe:2.3:a:{CPE_PRODUCTS[name]}:{version}:*:*:*:*:*:*:*"


def _files(directory: Path, pattern: str = "*") -> dict[Path, Path]:
    return {path.relative_to(directory): path for path in directory.rglob(pattern) if path.is_file()}


def write(directory: Path, components: list[Component], *, package: str, version: str) -> None:
    """Create sbom.cdx.json and licenses/ in ``directory``. Exits if a component has no license text."""
    for component in components:
        if not component.license_files and component.license != PUBLIC_DOMAIN:
            raise SystemExit(f"cannot bundle {component.name}, because no license file was found in it")
        for name, source in component.license_files.items():
            destination = directory / "licenses" / component.name / name
            destination.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, destination)
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {"type": "application", "name": package, "version": version}},
        "components": [_entry(component) for component in sorted(components, key=lambda component: component.purl)],
    }
    (directory / "sbom.cdx.json").write_text(json.dumps(document, indent=2) + "\n")


def _entry(component: Component) -> dict[str, object]:
    return {
        "type": "library",
        "name": component.name,
        "version": component.version,
        "purl": component.purl,
        "licenses": [{"license": {"name": component.license}}],
        **component.extra_fields,
    }
