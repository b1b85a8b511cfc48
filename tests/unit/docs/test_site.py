"""Tests for the steps that `make docs` runs before and after Sphinx."""

import re
import tomllib
from pathlib import Path

import click
import pytest

from replicad.cli.archive.command import program as archive
from replicad.cli.main import cli
from replicad.config.model import Config
from replicad.config.principals import TokensFile
from replicad.config.sections import walk_keys
from replicad.dev import commands as dev
from scripts import reference
from scripts.docs_site import checks, references, sources
from scripts.docs_site.sources import HOME, INDEX, Navigation, Pages

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def pages() -> Pages:
    return references.add_to(sources.written_pages(ROOT))


@pytest.fixture(scope="module")
def generated(pages: Pages) -> str:
    return "\n".join(text for page, text in pages.items() if page.is_relative_to(references.DIRECTORY))


def test_every_page_is_in_the_navigation(pages: Pages) -> None:
    assert Navigation(pages).unlisted == set()


def test_every_command_of_every_program_is_described_with_its_options(generated: str) -> None:
    sections = dict(re.findall(r"^#+ (replicad[^\n]*)\n(.*?)(?=^#+ replicad|\Z)", generated, re.MULTILINE | re.DOTALL))
    programs = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert programs.keys() <= sections.keys()

    dev_commands = [value for value in vars(dev).values() if isinstance(value, click.Command)]
    for root in map(reference.program_context, (cli, archive, *dev_commands)):
        for context in (root, *reference.subcommands(root)):
            options = [parameter for parameter in context.command.params if isinstance(parameter, click.Option)]
            section = sections[context.command_path]
            assert [name for option in options for name in option.opts if name not in section] == []


def test_every_key_is_described_once(generated: str) -> None:
    declared = [reference.key_name(path) for file in (Config, TokensFile) for path, _ in walk_keys(file)]
    assert sorted(re.findall(r"\{confval\} (.*)", generated)) == sorted(declared)


def test_help_is_not_taken_for_markup() -> None:
    assert references.prose("--stream a.* or <b>, as `ls --all *`") == r"`--stream` a.\* or \<b\>, as `ls --all *`"


@pytest.mark.parametrize(
    ("epilog", "note"),
    [
        ("Examples:\n  ls", reference.Note("Examples:", "  ls")),
        ("The syntax.\n  a b   both", reference.Note("The syntax.", "  a b   both")),
        ("Exit code 3:\n  no backup.", reference.Note("Exit code 3: no backup.")),
    ],
)
def test_only_examples_and_tables_keep_their_lines(epilog: str, note: reference.Note) -> None:
    assert list(reference.notes(click.Command("test", epilog=epilog))) == [note]


def test_the_navigation_follows_the_links_of_the_index() -> None:
    decisions = Path("docs/adr/README.md")
    navigation = Navigation(
        {
            INDEX: "[First](map.md)\n## Use\n[Terms](map.md#terms) [Decisions](adr/README.md)\n## Learn\n[Map](map.md)",
            decisions: "[1](1.md) [elsewhere](../lost.md)",
            **dict.fromkeys(map(Path, ("docs/map.md", "docs/adr/1.md", "docs/lost.md")), ""),
        }
    )
    assert '"Use"\n\nDecisions </docs/adr/index.md>\n```' in navigation.toctrees[HOME]
    assert '"Learn"\n\nMap </docs/map.md>\n```' in navigation.toctrees[HOME]
    assert "/docs/adr/1.md" in navigation.toctrees[decisions]
    assert navigation.unlisted == {Path("docs/lost.md")}


def test_links_are_adapted_except_in_code(tmp_path: Path) -> None:
    code = "`table[name](argument)`\n```js\ntable[name](argument)\n```\n"
    index = code + "[`top`](../README.md#try-it) [license](../LICENSE)"
    assert sources.write({HOME: "", INDEX: index}, root=ROOT, out=tmp_path) == []
    assert (tmp_path / "docs/index.md").read_text() == code + "[`top`](/index.md#try-it) [license](/files/LICENSE.md)"
    assert "{literalinclude} /LICENSE" in (tmp_path / "files/LICENSE.md").read_text()


def test_an_unlisted_page_and_a_missing_file_are_problems(tmp_path: Path) -> None:
    written = {HOME: "[gone](gone.py)", INDEX: "", Path("lost.md"): ""}
    assert sources.write(written, root=ROOT, out=tmp_path) == [
        "lost.md is not in the navigation; link to it in docs/README.md",
        "README.md links to gone.py, which is not a file",
    ]


@pytest.mark.parametrize(
    ("name", "content", "problem"),
    [
        ("bad.html", '<a href="gone.html">', "links to the missing file gone.html"),
        ("bad.html", '<a href="good.html#gone">', "links to the missing anchor good.html#gone"),
        ("bad.html", '<img src="https://example.org/a">', "loads https://example.org/a from another host"),
        ("bad.css", '@import "//example.org/a";', "loads //example.org/a from another host"),
    ],
)
def test_faults_of_the_built_site_are_found(tmp_path: Path, name: str, content: str, problem: str) -> None:
    (tmp_path / "good.html").write_text('<a id="top" href="#top"></a><a href="https://example.org"></a>')
    (tmp_path / name).write_text(content)
    assert checks.problems(tmp_path, required_anchors=["top"]) == [f"{name} {problem}"]


def test_a_public_name_without_a_description_is_a_problem(tmp_path: Path) -> None:
    assert checks.problems(tmp_path, required_anchors=["Client"]) == ["no page describes Client"]
