"""Run the build steps, stopping at the first failure."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from scripts.docs_site import checks, references, sources

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
SOURCE = ROOT / "build/docs-source"
SITE = ROOT / "build/docs"


def main() -> None:
    for directory in (SOURCE, SITE):
        shutil.rmtree(directory, ignore_errors=True)
    pages = references.add_to(sources.written_pages(ROOT))
    exit_on(sources.write(pages, root=ROOT, out=SOURCE))
    exit_on(run_sphinx())
    exit_on(checks.problems(SITE, required_anchors=references.public_names()))
    print(f"built: {(SITE / 'index.html').as_uri()}")


def run_sphinx() -> list[str]:
    """Build the HTML and return a list of problems, which is empty if Sphinx succeeded."""
    sphinx = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning", "--nitpicky"]
    directories = [f"--conf-dir={HERE}", f"--doctree-dir={SOURCE / '.doctrees'}", str(SOURCE), str(SITE)]
    if subprocess.run([*sphinx, *directories], cwd=ROOT, check=False).returncode == 0:
        return []
    return ["Sphinx failed; fix the errors above in the original files (index.md is a copy of README.md)"]


def exit_on(problems: list[str]) -> None:
    if problems:
        sys.exit("\n".join(f"docs: {problem}" for problem in problems))


if __name__ == "__main__":
    main()
