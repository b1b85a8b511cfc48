"""Look up test functions, to check that the tests cited in the documentation exist."""

from __future__ import annotations

import ast
from functools import cache

from tests.support.programs import ROOT


@cache
def functions_in(file: str) -> list[str]:
    """Return the names of the top-level functions in ``file``, a path relative to tests/."""
    tree = ast.parse((ROOT / "tests" / file).read_text())
    return [node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
