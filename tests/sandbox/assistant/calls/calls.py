"""Make an assistant's host calls against ports that a test supplies."""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

from identity.permissions import CapRight
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.reserved_urls import ASSISTANT as ORIGIN
from sandbox.gate import decide
from sandbox.rules.labels import CLEAN, LabelRules
from sandbox.rules.permissions import Permissions, refusal
from tests.sandbox.fakes import ALL, FRIEND, ME, NOW_MS, FakeNode, asked, task
from tests.sandbox.gate_driver import STATE

ASSISTANT = AgentSpec(
    "assistant",
    "",
    ALL,
    builtin="assistant",
    timezone="UTC",
    memory=True,
    labels=LabelRules(),
)
OWN_TASK = task(agent="assistant", sender=ME, originator=ME)
OWNER = SimpleNamespace(is_owner=lambda _task: True)
NOT_OWNER = SimpleNamespace(is_owner=lambda _task: False)
NUMBER = 2


def request_to(path, body=""):
    """Return the request for a POST to `path`. A body that is not a string is sent as JSON."""
    text = body if isinstance(body, str) else json.dumps(body)
    fetch = {"url": ORIGIN.decode() + path, "method": "POST", "body": text}
    return asked(NUMBER, "http-fetch.fetch", (json.dumps(fetch),))


def rights(*caps):
    """Return the permissions of a sender that was granted only `caps`."""
    return (Permissions("friend", frozenset(map(CapRight.parse, caps))),)


def context_of(agent=ASSISTANT, *, task=OWN_TASK, permitted=(), **ports):
    """Return a call's context. Only the optional ports that are named exist."""

    async def in_thread(function):
        return function()

    return SimpleNamespace(
        agent=agent,
        task=task,
        number=NUMBER,
        me=ME,
        resolve={"friend": FRIEND}.get,
        ports=replace(FakeNode().host_context().ports, **ports),
        sent={},
        typed_text="",
        may_use=lambda use: refusal(permitted, use) is None,
        wall_ms=lambda: NOW_MS,
        charge=Mock(),
        waited=lambda answer: answer,
        in_thread=in_thread,
    )


def verdict_on(request, context, *, label=CLEAN, permitted=()):
    """Return the gate's verdict on `request`, from a task that has read `label`."""
    call, agent = request.call, context.agent
    preview = call.preview(agent.name, context.ports)
    state = replace(
        STATE,
        label=label,
        permissions=permitted,
        target=preview.target,
        fields=preview.fields,
        problem=preview.problem or call.problem(context.task, agent, context.ports),
    )
    if state.problem is None:
        state = replace(state, exit=call.flow(agent, context).exit)
    return decide(agent, request, state)


async def result_of(request, context, target=""):
    """Perform `request`, and return the JSON value in the response's body."""
    response = json.loads(await request.call.perform(context, target))
    assert response["status"] == 200
    return json.loads(response["body"])
