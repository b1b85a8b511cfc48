"""Check the built site, including raw HTML, theme files and remote images, which Sphinx does not check."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

_REMOTE_URL_IN_CSS = re.compile(r"""(?:url\(|@import)\s*["']?((?:https?:)?//[^"')]+)""")


class _Page(HTMLParser):
    """Collects the anchors and URLs in an HTML file."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()  # URLs that the reader can click
        self.resources: set[str] = set()  # URLs that the browser loads automatically
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        urls = self.links if tag == "a" else self.resources
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src", "srcset"):
                urls.add(value)


def problems(site: Path, *, required_anchors: Iterable[str] = ()) -> list[str]:
    """Return a message for each broken link, remote resource and missing required anchor."""
    pages = {file: _Page(file) for file in sorted(site.rglob("*.html"))}
    anchors = {anchor for page in pages.values() for anchor in page.anchors}
    messages = [f"no page describes {anchor}" for anchor in required_anchors if anchor not in anchors]
    for file in pages:
        messages += [f"{file.relative_to(site)} {problem}" for problem in _url_problems(file, pages)]
    for file in sorted(site.rglob("*.css")):
        urls = _REMOTE_URL_IN_CSS.findall(file.read_text(encoding="utf-8"))
        messages += [f"{file.relative_to(site)} loads {url} from another host" for url in urls]
    return messages


def _url_problems(file: Path, pages: dict[Path, _Page]) -> Iterator[str]:
    page = pages[file]
    for url in sorted(page.links | page.resources):
        parts = urlsplit(url)
        if parts.netloc and url in page.resources:
            yield f"loads {url} from another host"
        if parts.netloc or parts.scheme:
            continue
        target = Path(os.path.normpath(file.parent / unquote(parts.path))) if parts.path else file
        if not target.is_file():
            yield f"links to the missing file {url}"
        elif parts.fragment and target in pages and unquote(parts.fragment) not in pages[target].anchors:
            yield f"links to the missing anchor {url}"
