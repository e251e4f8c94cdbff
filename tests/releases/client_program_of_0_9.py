"""A client program of release 0.9, which prints its results as JSON. Never edit it to pass a test.

Usage: python client_program_of_0_9.py HOME BATCH_STATE
"""

import asyncio
import json
import sys
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

from akshi_mesh import client
from akshi_mesh.features.task import operations as tasks

AGENT = "self/shipping"
ERRORS = ("ControlError", "InvalidInput", "InvalidResult", "NoNode", "NotCompleted")


@dataclass
class Parcel:
    weight_kg: Decimal
    day: date | None = None


@dataclass
class Quote:
    price: Decimal
    day: date | None


def caught_by(call):
    """Return the `except` clauses that catch the error of `call`."""
    classes = [TimeoutError, TypeError, ValueError, *(getattr(client, name) for name in ERRORS)]
    try:
        call()
    except Exception as error:
        return [kind.__name__ for kind in classes if isinstance(error, kind)]
    return None


async def async_results(home):
    async with client.connect(home=home) as node:
        return {
            "async request": repr(await node.request(AGENT, {"weight_kg": 1}, returns=Quote)),
            "async follow": [entry["text"] async for entry in node.follow("readings", wait=False)],
        }


def results(node, state):
    parcel = Parcel(Decimal("1.10"), date(2027, 1, 4))
    inputs = [parcel, {"weight_kg": 2.5}, '{"weight_kg": 3}', {"weight_kg": 31}]
    batch = list(node.map(AGENT, inputs, state=state))
    sent = node.call(tasks.send, AGENT, parts=[node.data_part({"weight_kg": "4"})], wait_s=20)
    return {
        "typed request": repr(node.request(AGENT, parcel, returns=Quote)),
        "plain request": node.request(AGENT, {"weight_kg": 0.1}),
        "ask": node.ask(AGENT, '{"weight_kg": 3}'),
        "stream": "".join(node.stream(AGENT, '{"weight_kg": 3}')),
        "call": [node.text_of(sent), node.json_of(sent)],
        "wrong input": caught_by(lambda: node.request(AGENT, {"weight": 1})),
        "wrong result": caught_by(lambda: node.request(AGENT, parcel, returns=int)),
        "no JSON": caught_by(lambda: node.request(AGENT, object())),
        "failure": caught_by(lambda: node.request(AGENT, {"weight_kg": 31})),
        "unknown peer": caught_by(lambda: node.ask("nobody/shipping", "hello")),
        "lost position": caught_by(lambda: list(node.follow("readings", after="x", wait=False))),
        "latest": [entry["tag"] for entry in node.read("readings", latest=True)],
        "batch": batch,
    }


if __name__ == "__main__":
    with client.connect(home=sys.argv[1]) as connected:
        found = results(connected, sys.argv[2])
    print(json.dumps(found | asyncio.run(async_results(sys.argv[1]))))
