"""Let ``--rule`` stand for the query and the streams of a rule that is in force."""

from __future__ import annotations

from typing import Any

import click

from replicad.cli.connect import run_with_client
from replicad.cli.errors import Failure
from replicad.cli.options import Session
from replicad.client import AsyncClient
from replicad.client.alert_log import STREAM, alert_log_of
from replicad.errors import ExitCode
from replicad.query.parser import parse_query


def apply_rule(name: str, session: Session, parameters: dict[str, Any]) -> None:
    """Narrow a command's ``query`` and ``stream`` parameters. Raises Failure, click.UsageError or ReplicadError."""

    async def definitions(client: AsyncClient) -> dict[str, Any]:
        return dict(await (await alert_log_of(client)).rules())

    if parameters["stream"]:
        raise click.UsageError("the rule selects the streams; omit --stream, or add @stream:NAME to the query")
    rules = run_with_client(session, definitions, timeout_s=parameters["timeout_s"])
    if name not in rules:
        remedy = f"use one of {', '.join(rules)}" if rules else "`replicad-cli rules run` puts rules in force"
        raise Failure(f"no rule {name!r} is in force", exit_code=ExitCode.NOT_FOUND, remedy=remedy)
    if parameters["query"]:
        parse_query(parameters["query"], parameters["timezone"] or "")  # it must not close the parentheses
    queries = [f"({query})" for query in (rules[name].get("query"), parameters["query"]) if query]
    parameters["query"] = " ".join([f"NOT @stream:={STREAM}", *queries])
    parameters["stream"] = rules[name].get("stream", False)
