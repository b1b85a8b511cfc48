"""Ask all nodes of a cluster for their status. :mod:`replicad.client.survey` judges their answers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

from replicad.cli.errors import Failure, service_failure
from replicad.client import AsyncClient, Status
from replicad.client.survey import Answer, Row, rows_of
from replicad.errors import Forbidden, ServiceError, Unauthorized

SHORT_ROOT = 12  # hex digits: enough to see that two roots differ


async def survey(client: AsyncClient, addresses: Iterable[str]) -> list[Row]:
    """Return a row for each node of the cluster. Raises Failure if no node answers."""
    by_address: dict[str, Answer] = await _ask(client, addresses)
    answers = [answer for answer in by_address.values() if isinstance(answer, Status)]
    if not answers:
        raise no_answer(by_address)
    asked = {answer.node for answer in answers}
    learned = [node for node in answers[0].nodes if node.name not in asked and node.address not in by_address]
    by_address |= await _ask(client, [node.address for node in learned])
    return rows_of(by_address)


async def _ask(client: AsyncClient, addresses: Iterable[str]) -> dict[str, Answer]:
    async def one(address: str) -> Answer:
        try:
            return await client.status(address)
        except ServiceError as error:
            return error

    wanted = list(addresses)
    return dict(zip(wanted, await asyncio.gather(*map(one, wanted)), strict=True))


def no_answer(answers: Mapping[str, Answer]) -> Failure:
    """Return the error if no node answered. Refused credentials are more useful to know than a lost connection."""
    errors = [answer for answer in answers.values() if isinstance(answer, ServiceError)]
    for error in errors:
        if isinstance(error, Unauthorized | Forbidden):
            return service_failure(error)
    failure = service_failure(errors[0])
    failure.message = f"no node answers: {'; '.join(error.message for error in errors)}"
    return failure
