"""A client program of release 0.10, which prints its results as JSON. Never edit it to pass a test.

Usage: python client_program_of_0_10.py HOME

It sends tasks to agent_of_0_10.py, which does similar work with the SDK.
"""

import asyncio
import json
import sys
import warnings
from dataclasses import asdict, astuple, dataclass
from datetime import date
from decimal import Decimal

from akshi_mesh import client

AGENT = "self/clerk"
ERRORS = (
    *("BadRequest", "ControlError", "InputRequired", "InvalidInput", "InvalidRecord"),
    *("NotCompleted", "NotFound", "RecordConflict"),
)


@dataclass
class Part:
    name: str
    price: Decimal
    count: int = 0
    due: date | None = None
    manual: client.File | None = None


@dataclass
class Total:
    price: Decimal
    due: date | None


def caught_by(call):
    """Return the `except` clauses that catch the error of `call`, and the error's reason."""
    try:
        call()
    except client.Error as error:
        names = [name for name in ERRORS if isinstance(error, getattr(client, name))]
        return [names, getattr(error, "reason", None)]
    return None


def record_results(node):
    parts = node.records("parts", Part)
    first = parts.update("valve", Part("valve", Decimal("19.90"), 3, date(2027, 1, 4)))
    position = parts.list().position
    form = parts.update("valve", {"count": "4", "price": "19.90"}, version=first.version)
    batch = {"pump": {"name": "pump", "price": 250}, "seal": {"name": "seal", "price": 0.5}}
    writes = [parts.update_many(batch, idempotency_key="batch") for _ in range(2)]
    parts.delete("seal")
    changes = list(parts.watch(after=position, wait=False))
    _id, value, _version, conflicts, journal, files = astuple(parts.get("valve"))
    return {
        "record": repr([value, conflicts, journal, files]),
        "plain record": node.records("parts").get("valve").value,
        "earlier version": repr(parts.get("valve", version=first.version).value),
        "write": [list(asdict(form)), form.fields],
        "repeat": [[write.is_repeat for write in each] for each in writes],
        "order": [record.id for record in parts.list(order_by="-count")],
        "where": [record.id for record in parts.list(where={"price": Decimal("19.9")})],
        "history": [[repr(patch.values), len(astuple(patch))] for patch in parts.history("valve")],
        "watch": sorted([change.id, change.record is None] for change in changes),
        "stale": caught_by(lambda: parts.update("valve", {"count": 5}, version=first.version)),
        "deleted": caught_by(lambda: parts.update("seal", {"count": 1})),
        "unknown field": caught_by(lambda: parts.update("valve", {"color": "red"})),
    }


def file_results(node):
    parts = node.records("parts", Part)
    parts.update("pump", {"manual": client.File(b"Prime it first.", name="pump.txt")})
    manual = parts.get("pump").value.manual
    entry = node.append("scans", "roof", tag="site", files=[client.File(b"tiles", name="a.jpg")])
    with parts.open("pump", "manual") as in_record, node.open(entry) as in_entry:
        in_record.seek(6)
        contents = [in_record.read().decode(), in_entry.read().decode()]
    return {
        "file": [manual.name, manual.media_type, manual.size_bytes],
        "files of an entry": entry["files"],
        "contents": contents,
        "no file": caught_by(lambda: parts.open("valve", "manual")),
    }


def task_results(node):
    total = node.send(AGENT, {"verb": "total", "part": "valve"}, message_id="total")
    asking = node.send(AGENT, {"verb": "ask"})
    question = caught_by(asking.result)
    waiting = str(asking.state())
    asking.reply("the shed")
    return {
        "typed result": repr(node.task(total.id).result(returns=Total)),
        "plain result": total.result(),
        "state": str(total.state()),
        "question": [question, waiting, asking.result()],
        "result files": [repr(astuple(f)) for f in node.send(AGENT, {"verb": "label"}).files()],
        "bad input": caught_by(node.send(AGENT, {"verb": 7}).result),
        "records in the SDK": node.request(AGENT, {"verb": "restock", "part": "pump"}),
        "the agent's write": node.records("parts").get("pump").value["count"],
        "entry in the SDK": node.request(AGENT, {"verb": "scan"}),
    }


async def async_results(home):
    async with client.connect(home=home) as node:
        handle = await node.send(AGENT, {"verb": "total", "part": "pump"})
        return {
            "async result": repr(await handle.result(returns=Total)),
            "async list": [record.id for record in await node.records("parts").list()],
        }


if __name__ == "__main__":
    warnings.simplefilter("error", RuntimeWarning)  # a new warning would stop such a program
    with client.connect(home=sys.argv[1]) as connected:
        found = record_results(connected) | file_results(connected) | task_results(connected)
    print(json.dumps(found | asyncio.run(async_results(sys.argv[1]))))
