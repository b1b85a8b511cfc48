"""Run the public API's docstring examples against a cluster and check their output."""

from __future__ import annotations

import ast
import doctest
import inspect
import io
from contextlib import redirect_stdout
from pathlib import Path

import pytest

import replicad.client
from replicad.client import AsyncClient
from replicad.dev import DevCluster
from replicad.logging import AuditHandler
from tests.support.waiting import PATIENCE_S

PACKAGE = Path(replicad.__file__).parent


def docstrings_with_examples() -> list[str]:
    """Return them from the whole package. The one that changes the master comes last."""
    docstrings = []
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text()
        if ">>> " not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                docstring = ast.get_docstring(node) or ""
                if ">>> " in docstring:
                    docstrings.append(docstring)
    return sorted(docstrings, key=lambda docstring: "client.switchover" in docstring)


async def run_examples(docstring: str, names: dict[str, object]) -> None:
    """Do what doctest does, but allow ``await``."""
    for example in doctest.DocTestParser().get_examples(docstring):
        code = compile(example.source, example.source, "single", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        with redirect_stdout(io.StringIO()) as output:
            result = eval(code, names)  # noqa: S307 - our own docstrings
            if inspect.iscoroutine(result):
                await result
        assert output.getvalue() == example.want, example.source


async def test_each_example_prints_what_it_shows(
    cluster: DevCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REPLICAD_ADDRESS", ",".join(node.address for node in cluster.nodes))
    monkeypatch.setenv("AUTH_TOKEN", cluster.layout.token)
    public_names = {name: getattr(replicad.client, name) for name in replicad.client.__all__}
    docstrings = docstrings_with_examples()
    assert len(docstrings) > 20

    async with AsyncClient(timeout_s=PATIENCE_S) as client:
        await client.add_consumer("invoicing", "end")
        try:
            for docstring in docstrings:
                await run_examples(docstring, {**public_names, "AuditHandler": AuditHandler, "client": client})
        finally:
            await client.remove_consumer("invoicing")
