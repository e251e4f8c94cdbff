"""A request that an unrecognized model rejects is retried once with simpler schemas."""

import pytest

from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import ActFailed
from tests.akshi_mesh.features.inference.programs import HI, completion, provider
from tests.strict_providers import Refused, check_schemas

STARS = {"type": "object", "properties": {"stars": {"type": "integer", "enum": [1, 2]}}}
TOOL = {"tools": [{"name": "rate", "description": "Rate it.", "inputSchema": STARS}]}
REWORDED = {"message": "Provider returned error"}


def renamed_gemini(body):
    try:
        check_schemas("gemini", body)
    except Refused:
        return 400, REWORDED
    return completion()


async def ask(gateway, fields):
    prompt = read_prompt({"messages": [HI], **fields})
    route = gateway.router.route("ann", prompt)
    await gateway.router.prompt("ann", route, prompt, stop_reason=lambda: None)


@pytest.mark.parametrize("fields", [TOOL, {"schema": STARS}])
async def test_route_remembers_that_it_needs_simple_schemas(fields):
    async with provider(renamed_gemini) as gateway:
        await ask(gateway, fields)
        await ask(gateway, fields)
    assert ["one of 1, 2" in str(body) for body in gateway.bodies] == [False, True, True]


@pytest.mark.parametrize(
    ("status", "fields", "simplified"),
    [(400, TOOL, [False, True]), (400, {}, [False]), (401, TOOL, [False]), (500, TOOL, [False])],
)
async def test_other_failure_is_retried_at_most_once_and_not_remembered(status, fields, simplified):
    async with provider(lambda _: (status, REWORDED)) as gateway:
        for _ in range(2):
            with pytest.raises(ActFailed):
                await ask(gateway, fields)
    assert ["one of 1, 2" in str(body) for body in gateway.bodies] == simplified * 2
