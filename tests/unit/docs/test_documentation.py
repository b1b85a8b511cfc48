"""Check that the tables, links, commands and event names in the documentation match the code."""

import re
import shlex
import tomllib
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from replicad.cli.errors import EXIT_CODES
from replicad.cli.main import cli
from replicad.cli.options import OutputPath
from replicad.errors import SERVICE_ERRORS, ExitCode
from replicad.log.record import LEAF_HEAD
from replicad.process.events import EVENTS

ROOT = Path(__file__).resolve().parents[3]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("benchmarks/*.md")])
README = (ROOT / "README.md").read_text()
EXIT_CODES_PAGE = "docs/reference/exit-codes.md"
WARNINGS_PAGE = "docs/reference/logged-warnings.md"


def rows(page: str, first_column: str) -> list[list[str]]:
    """Return the body rows of the table in ``page`` with this first column heading."""
    lines = iter((ROOT / page).read_text().splitlines())
    for line in lines:
        if line.startswith(f"| {first_column} |"):
            next(lines)
            break
    found = []
    for line in lines:
        if not line.startswith("|"):
            break
        found.append([cell.strip() for cell in line.strip("|").split("|")])
    return found


def test_the_table_of_exit_codes_is_complete() -> None:
    assert [int(row[0]) for row in rows(EXIT_CODES_PAGE, "Exit code")] == list(EXIT_CODES)
    assert set(ExitCode) <= EXIT_CODES.keys()


def test_every_status_code_is_in_the_row_of_its_exit_code() -> None:
    by_exit_code = {int(row[0]): row[1] for row in rows(EXIT_CODES_PAGE, "Exit code")}
    for error in SERVICE_ERRORS.values():
        assert str(error.code) in by_exit_code[error.exit_code] or error.code == 500, error.name


def test_the_log_events_to_act_on_exist() -> None:
    named = [event for row in rows(WARNINGS_PAGE, "Event") for event in re.findall(r"`([\w-]+)`", row[0])]
    assert len(named) > 10
    assert [event for event in named if event not in EVENTS] == []


def commands(page: Path) -> Iterator[list[str]]:
    """The arguments of each call of replicad-cli in the page's blocks of shell commands."""
    for block in re.findall(r"^ *```sh\n(.*?)^ *```", page.read_text(), re.DOTALL | re.MULTILINE):
        script = re.sub(r"<\(ansible-vault .*?\)", "FILE", block)
        words = shlex.shlex(script.replace("\\\n", " ").replace("\n", "\n; "), posix=True, punctuation_chars=True)
        words.wordchars += "+:,@$"
        call: list[str] | None = None
        for word in [*words, ";"]:
            if word == "replicad-cli":
                call = []
            elif call is not None and set(word) <= set("();<>|&"):
                yield call
                call = None
            elif call is not None:
                call.append(word)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_command_on_a_page_has_valid_options(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands are parsed here; tests/integration/docs/test_readme.py runs those that need one machine only."""
    monkeypatch.delattr(OutputPath, "convert")  # output directories exist only on the reader's machine
    variables = {"$offset": "0", "$start": "1h", "$end": "now"}
    for arguments in commands(page):
        parse_command([variables.get(argument, argument) for argument in arguments])


def parse_command(arguments: list[str]) -> None:
    """Check that replicad-cli has this command with these options."""
    command: click.Command = cli
    context = click.Context(cli)
    while isinstance(command, click.Group):
        _, arguments, _ = command.make_parser(context).parse_args(arguments)
        if command.invoke_without_command and not arguments:
            return
        name, *arguments = arguments
        found = command.get_command(context, name)
        assert found is not None, name
        command, context = found, click.Context(found, info_name=name, parent=context)
    command.parse_args(context, arguments)


def test_the_table_of_codes_matches_the_errors() -> None:
    table = rows("docs/reference/semantics.md", "Code")
    documented = {(row[0], row[1].split()[0], row[2], row[3]) for row in table if row[2] != "OK"}
    assert documented == {
        (str(error.code), error.name, error.grpc_status, error.applied.value) for error in SERVICE_ERRORS.values()
    }


def test_the_leaf_length_matches_the_formats_page() -> None:
    sizes = [row[0] for row in rows("docs/internals/formats.md", "Bytes")]
    fixed = sizes[: sizes.index("1-193")]
    assert sum(int(size) for size in fixed) == LEAF_HEAD.size
    assert f"The fixed-size fields total {LEAF_HEAD.size} bytes" in (ROOT / "docs/internals/formats.md").read_text()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_between_pages_resolve(page: Path) -> None:
    broken = []
    prose = re.sub(r"```(js|go).*?```", "", page.read_text(), flags=re.DOTALL)  # object[name](arguments) is no link
    for target, anchor in re.findall(r"\]\((?!https?://)([^)#]*)#?([^)]*)\)", prose):
        there = page.parent / target if target else page
        if not there.exists() or (anchor and anchor not in anchors(there)):
            broken.append(f"{target}#{anchor}")
    assert broken == []


def anchors(page: Path) -> list[str]:
    """The names that GitHub gives to the headings of a page."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return [re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings]


def test_every_decision_is_in_the_list_of_decisions() -> None:
    decisions = {path.name for path in ROOT.glob("docs/internals/adr/[0-9]*.md")}
    assert decisions == set(re.findall(r"\((\d{4}-[^)]+)\)", (ROOT / "docs/internals/adr/README.md").read_text()))


def test_every_cited_decision_exists() -> None:
    numbers = {path.name[:4] for path in ROOT.glob("docs/internals/adr/[0-9]*.md")}
    directories = ("ansible", "benchmarks", "docs", "packaging", "proto", "replicad", "scripts", "tests")
    files = [*ROOT.glob("*.*"), *(file for name in directories for file in (ROOT / name).rglob("*"))]
    dangling = [
        f"{file.relative_to(ROOT)}: {number.decode()}"
        for file in files
        if file.is_file() and file.suffix != ".pyc"
        for number in re.findall(rb"(?:ADR |adr/)(\d{4})", file.read_bytes())
        if number.decode() not in numbers
    ]
    assert dangling == []


@pytest.mark.parametrize("file", ["requirements/dev.txt", "requirements/docs.txt"])
def test_every_requirement_is_pinned(file: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = project["dependency-groups"]
    wanted = [*project["project"]["dependencies"], *project["project"]["optional-dependencies"]["server"]]
    if file == "requirements/dev.txt":
        wanted += [*groups["test"], *(item for item in groups["dev"] if isinstance(item, str))]
    else:
        wanted += groups["docs"]
    pins = [line for line in (ROOT / file).read_text().splitlines() if not line.startswith("#")]
    assert all(re.fullmatch(r"[A-Za-z0-9._-]+==[A-Za-z0-9.]+( ; .+)?", pin) for pin in pins)
    for item in map(Requirement, wanted):
        versions = [
            str(pin.specifier).removeprefix("==")
            for pin in map(Requirement, pins)
            if _name(pin.name) == _name(item.name)
            # uv rewrites python_version in markers.
            and (item.marker is None or str(item.marker) == str(pin.marker).replace("_full_version", "_version"))
        ]
        assert versions, item
        assert all(map(item.specifier.contains, versions)), item


def test_minimum_protobuf_runs_the_generated_code() -> None:
    (version,) = re.findall(r"Protobuf Python Version: (.+)", (ROOT / "replicad/v1/log_pb2.py").read_text())
    minimums = re.findall(r'"protobuf>=(.+?)"', (ROOT / "pyproject.toml").read_text())
    assert Version(version) <= min(map(Version, minimums))


@pytest.mark.parametrize(("package", "version"), [("protobuf", "5.29.5"), ("click", "8.1.7")])
def test_client_installs_next_to_older_libraries(package: str, version: str) -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    [requirement] = [item for item in map(Requirement, dependencies) if item.name == package]
    assert version in requirement.specifier


def _name(requirement: str) -> str:
    return re.split(r"[^A-Za-z0-9._-]", requirement)[0].lower().replace("_", "-")


@pytest.mark.parametrize(
    "text",
    [
        "/etc/replicad.yaml",
        "systemctl start replicad",
        "sd_notify",
        "ansible-playbook deploy ",
        "molecule test",
        "docker compose up",
        "replicad-cli post",
        "replicad-cli list",
    ],
)
def test_the_readme_shows_how_to_use_and_deploy_replicad(text: str) -> None:
    assert text in README


@pytest.mark.parametrize("command", ["make run", "make test"])
def test_the_first_screen_of_the_readme_shows_how_to_run_and_test(command: str) -> None:
    assert any(line.startswith(f"{command} ") for line in README.splitlines()[:24])


def test_the_readme_has_the_tested_commands_for_containers_and_molecule() -> None:
    for command in re.findall(r"`(docker [^`]+)`", README):
        assert command in (ROOT / "docs/operate/containers.md").read_text()
    [hint] = re.findall(r'now run: +(.*molecule test)"', (ROOT / "Makefile").read_text())
    commands = f"make molecule && {hint}".replace("$(ANSIBLE_VENV)", ".venv-ansible")
    assert commands.replace(" && ", "\n") in re.sub(" +#.*", "", README)


def test_all_pages_run_playbooks_from_one_directory_in_one_way() -> None:
    playbooks = {"deploy", *(f"replicad.cluster.{path.stem}" for path in ROOT.glob("ansible/playbooks/*.yml"))}
    for page in (*PAGES, *ROOT.glob("ansible/**/README.md")):
        if page.name != "CHANGELOG.md":
            text = page.read_text()
            assert set(re.findall(r"ansible-playbook ([^\s`]+)", text)) <= playbooks | {"replicad.cluster.NAME"}, page
            assert not re.search(r"cd ansible|-i hosts\.yml|~/ansible", text), page


@pytest.mark.parametrize("file", ["pyproject.toml", "packaging/debian/control", "ansible/galaxy.yml"])
def test_all_packages_have_the_same_description(file: str) -> None:
    descriptions = re.findall(r"^[Dd]escription\b.*", (ROOT / file).read_text(), re.MULTILINE)
    assert descriptions
    assert all("tamper-evident audit log" in line for line in descriptions)
