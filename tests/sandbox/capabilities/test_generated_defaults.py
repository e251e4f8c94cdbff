"""The host call that keeps generated defaults, which any agent can make."""

import json
from unittest.mock import Mock

import pytest

from sandbox.capabilities.generated_defaults import URL
from sandbox.errors import ActFailed, FaultCode
from tests.sandbox.fakes import asked


def posted(key, body):
    request = {"url": URL.decode() + key, "method": "POST", "body": body}
    return asked(0, "http-fetch.fetch", (json.dumps(request),))


def test_hash_covers_the_key_but_not_the_body():
    hashes = [posted(key * 64, body).hash for key, body in ("a1", "a2", "b1")]
    assert hashes[0] == hashes[1] != hashes[2]


async def test_only_a_python_agent_in_tier_2_keeps_defaults():
    call = posted("a" * 64, "text").call
    context = Mock()
    assert await call.perform(context, "") == '"text"'
    context.agent.uses_runner = False
    with pytest.raises(ActFailed) as refused:
        await call.perform(context, "")
    assert refused.value.fault.code is FaultCode.NOT_ALLOWED
