"""An apt repository for the test hosts, served over HTTP."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.packaging.lab import Host, run
from tests.packaging.user import DIST, ROOT, native_debs, readme_block

EXAMPLE_URL = "https://deb.example.org"


@dataclass(frozen=True, slots=True)
class Repository:
    """A signed repository in ``directory``."""

    directory: Path
    url: str
    key: str  # fingerprint

    def publish(self, debs: Path, *, is_older: bool = False) -> None:
        """Replace the repository's contents with the packages in ``debs``.

        ``is_older`` backdates the repository so that dist/apt can be published later, because apt ignores an update
        with an earlier date.
        """
        date = "1" if is_older else ""
        build = str(ROOT / "packaging/build-apt-repository.sh")
        run("env", f"SOURCE_DATE_EPOCH={date}", build, str(self.directory), str(debs), "--key", self.key)

    def publish_release(self) -> None:
        """Replace the repository's contents with dist/apt and sign it, since a build without a key is unsigned."""
        shutil.rmtree(self.directory, ignore_errors=True)
        shutil.copytree(DIST / "apt", self.directory)
        gpg, suite = ("gpg", "--batch", "--yes", "--output"), self.directory / "dists/stable"
        run(*gpg, str(suite / "InRelease"), "--local-user", self.key, "--clearsign", str(suite / "Release"))
        run(*gpg, str(self.directory / "replicad.asc"), "--export", "--armor", self.key)

    def add_to(self, host: Host) -> None:
        """Add this repository to the host's apt sources, using the documented commands."""
        commands = readme_block(EXAMPLE_URL, page="docs/operate/packages.md")
        host.ssh(f"set -e; {commands.replace(EXAMPLE_URL, self.url)}")


@contextmanager
def serve(directory: Path, address: str) -> Iterator[Repository]:
    """Serve ``directory`` on a free port of ``address``."""
    with signing_key() as key:
        server = ThreadingHTTPServer((address, 0), partial(_Quiet, directory=str(directory)))
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield Repository(directory, f"http://{address}:{server.server_port}", key)
        finally:
            server.shutdown()
            thread.join()
            server.server_close()


@contextmanager
def signing_key() -> Iterator[str]:
    """Create an OpenPGP key in a temporary GNUPGHOME, and yield its fingerprint."""
    with tempfile.TemporaryDirectory() as home:  # in /tmp, because socket paths are limited to 107 characters
        before = os.environ.get("GNUPGHOME")
        os.environ["GNUPGHOME"] = home
        try:
            user = ("test <test@example.org>", "ed25519", "sign", "never")
            run("gpg", "--batch", "--passphrase", "", "--quick-generate-key", *user)
            listed = run("gpg", "--batch", "--list-keys", "--with-colons").stdout
            yield next(str(line.split(":")[9]) for line in listed.splitlines() if line.startswith("fpr"))
        finally:
            run("gpgconf", "--kill", "all")
            if before is None:
                del os.environ["GNUPGHOME"]
            else:
                os.environ["GNUPGHOME"] = before


def repack(debs: Path, into: Path, *, suffix: str) -> Path:
    """Copy the packages with ``suffix`` added to their version."""
    into.mkdir()
    for deb in native_debs(debs):
        name, version, architecture = deb.name.split("_")
        copy = shutil.copyfile(deb, into / f"{name}_{version}{suffix}_{architecture}")
        # Replacing only the control archive is much faster than unpacking the files.
        with tempfile.TemporaryDirectory() as work:
            run("dpkg-deb", "--control", str(deb), f"{work}/DEBIAN")
            control = Path(work, "DEBIAN/control")
            control.write_text(control.read_text().replace(version, version + suffix))
            run("tar", "--create", "--xz", f"--file={work}/control.tar.xz", f"--directory={control.parent}", ".")
            run("ar", "r", str(copy), f"{work}/control.tar.xz")
    return into


class _Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


if __name__ == "__main__":  # for Molecule: DEBS INTO SUFFIX
    repack(Path(sys.argv[1]), Path(sys.argv[2]), suffix=sys.argv[3])
