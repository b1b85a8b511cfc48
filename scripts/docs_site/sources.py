"""Convert the repository's Markdown pages into Sphinx sources.

All paths are relative to the repository root, and the site mirrors the repository's directory layout.

Navigation is derived from links. Each section of docs/README.md becomes a sidebar group containing the pages that it
links to. If one of those pages is a README.md, any unlisted pages that it links to within its own directory tree are
nested under it. Decision records are only for contributors, so they are built and can be linked to, but are omitted
from the navigation.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

Pages = dict[Path, str]  # Markdown source by path

HOME = Path("README.md")
INDEX = Path("docs/README.md")
DECISIONS = Path("docs/internals/adr")
_ORPHAN = "---\norphan: true\n---\n"  # tells Sphinx that the page is deliberately not in a toctree
_PATTERNS = ("*.md", "docs/**/*.md", "benchmarks/*.md", "ansible/*.md", "ansible/*/*.md", "ansible/roles/*/*.md")
_PICTURES = (".png", ".svg")
_LANGUAGES = {".json": "json", ".proto": "protobuf", ".py": "python", ".sh": "sh", ".yaml": "yaml", ".yml": "yaml"}

# The first alternative skips code, where `table[name](argument)` is not a link. Targets containing a colon are URLs.
_CODE_OR_LINK = re.compile(
    r"(?P<ticks>`+).*?(?P=ticks)|\[(?P<text>[^\[\]]*)\]\((?P<target>[^):#\s]+)(?P<anchor>#[^)]*)?\)", re.DOTALL
)


class Link(NamedTuple):
    """A link to a file in the repository."""

    text: str
    file: Path
    has_anchor: bool


def written_pages(root: Path) -> Pages:
    """Return the repository's hand-written pages."""
    files = sorted(file for pattern in _PATTERNS for file in root.glob(pattern) if not file.is_symlink())
    return {file.relative_to(root): file.read_text(encoding="utf-8") for file in files}


def write(pages: Pages, *, root: Path, out: Path) -> list[str]:
    """Write the pages to ``out``, copy the files that they link to from ``root``, and return any problems."""
    navigation = Navigation(pages)
    problems = [f"{page} is not in the navigation; link to it in {INDEX}" for page in sorted(navigation.unlisted)]
    for page, markdown in pages.items():
        front_matter = _ORPHAN if page.parent == DECISIONS else ""
        toctrees = navigation.toctrees.get(page, "")
        _save(out / _site_path(page), front_matter + _with_site_links(page, markdown) + toctrees)
        for file in {link.file for link in _links(page, markdown)} - pages.keys():
            if (root / file).is_file():
                _add_file(file, root=root, out=out)
            else:
                problems.append(f"{page} links to {file}, which is not a file")
    return problems


class Navigation:
    """Assigns each page a single position in the sidebar.

    Attributes:
        toctrees: For each parent page, the Sphinx directives to append in order to list its children.
        unlisted: The pages that are missing from the sidebar.
    """

    def __init__(self, pages: Pages) -> None:
        pages = {page: markdown for page, markdown in pages.items() if page.parent != DECISIONS}
        self._pages = pages
        self.unlisted = pages.keys() - {HOME, INDEX}
        self.toctrees = {HOME: _toctree(["Overview <self>", f"All pages by task </{_site_path(INDEX)}>"])}
        self._list_index()
        for page in sorted(pages.keys() - self.unlisted - {HOME, INDEX}):
            if page.name == "README.md":
                self._list_directory(page)

    def _list_index(self) -> None:
        index = self._pages[INDEX]
        whole_pages = {link.file for link in _links(INDEX, index) if not link.has_anchor}
        sections = re.split(r"^(?=## )", index, flags=re.MULTILINE)
        for section in sections[1:]:  # the introduction's reading path repeats pages from the sections
            entries = []
            for link in _links(INDEX, section):
                # Prefer a link to the whole page over a section link when choosing the page's title and position.
                is_shortcut = link.has_anchor and link.file in whole_pages
                if link.file in self.unlisted and not is_shortcut:
                    self.unlisted.remove(link.file)
                    entries.append(f"{link.text} </{_site_path(link.file)}>")
            heading = section.splitlines()[0].removeprefix("## ")
            self.toctrees[HOME] += _toctree(entries, caption=heading)

    def _list_directory(self, readme: Path) -> None:
        entries = []
        for link in _links(readme, self._pages[readme]):
            if link.file in self.unlisted and link.file.is_relative_to(readme.parent):
                self.unlisted.remove(link.file)
                entries.append(f"/{_site_path(link.file)}")
        self.toctrees[readme] = _toctree(entries)


def _toctree(entries: list[str], *, caption: str = "") -> str:
    if not entries:
        return ""
    options = [":hidden:", f':caption: "{caption}"'] if caption else [":hidden:"]
    return "\n".join(["", "```{toctree}", *options, "", *entries, "```", ""])


def _links(page: Path, markdown: str) -> Iterator[Link]:
    for match in _CODE_OR_LINK.finditer(markdown):
        if match["target"]:
            plain_text = " ".join(match["text"].replace("`", "").split())
            yield Link(plain_text, _resolve(page, match["target"]), has_anchor=bool(match["anchor"]))


def _resolve(page: Path, target: str) -> Path:
    return Path(os.path.normpath(page.parent / target))


def _site_path(file: Path) -> Path:
    """Return the path of the page or image that represents a repository file on the site."""
    if file.name == "README.md":
        return file.with_name("index.md")
    if file.suffix in (".md", *_PICTURES):
        return file
    # Web servers often hide names that begin with a dot, such as .github.
    return Path("files", f"{file}.md".removeprefix("."))


def _with_site_links(page: Path, markdown: str) -> str:
    def replace(match: re.Match[str]) -> str:
        if not match["target"]:
            return match[0]
        target = _site_path(_resolve(page, match["target"]))
        return f"[{match['text']}](/{target}{match['anchor'] or ''})"

    return _CODE_OR_LINK.sub(replace, markdown)


def _add_file(file: Path, *, root: Path, out: Path) -> None:
    """Copy a linked file. Unless it is an image, also generate a page that displays it with a download link."""
    (out / file).parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(root / file, out / file)
    if _site_path(file) == file:
        return
    language = _LANGUAGES.get(file.suffix, "text")
    blocks = [
        _ORPHAN,
        f"# `{file}`",
        f"{{download}}`Download {file.name} </{file}>`",
        f"```{{literalinclude}} /{file}\n:language: {language}\n```\n",
    ]
    _save(out / _site_path(file), "\n\n".join(blocks))


def _save(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")
