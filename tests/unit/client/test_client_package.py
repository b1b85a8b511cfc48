"""Test that ``replicad.client`` exports every name that its docstrings mention."""

from __future__ import annotations

import inspect
import re

import pytest

from replicad import client, errors
from replicad.log.position import NOTE_CHARS

ERRORS = {name for name, each in vars(errors).items() if isinstance(each, type) and issubclass(each, Exception)}


@pytest.mark.parametrize("of", [client.AsyncClient, client.Client, client.Encryption], ids=lambda of: of.__name__)
def test_every_documented_exception_is_exported(of: type) -> None:
    texts = [of.__doc__, *(each.__doc__ for each in vars(of).values() if callable(each))]
    named = ERRORS.intersection(re.findall(r"\b[A-Z]\w+", " ".join(filter(None, texts))))
    assert named <= set(client.__all__)


def parameters(of: type) -> dict[str, list[str]]:
    public = {name: each for name, each in vars(of).items() if callable(each) and not name.startswith("_")}
    return {name: list(inspect.signature(each).parameters) for name, each in public.items()}


def test_the_blocking_and_async_clients_have_the_same_signatures() -> None:
    assert parameters(client.Client) == parameters(client.AsyncClient)


def test_the_documented_limit_of_a_note_is_the_one_that_nodes_enforce() -> None:
    assert f"at most {NOTE_CHARS} characters" in str(client.AsyncClient.commit_consumer.__doc__)
