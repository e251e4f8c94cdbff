"""An agent of release 0.10, for client_program_of_0_10.py. Never edit it to pass a test."""

from dataclasses import asdict, astuple, dataclass
from datetime import date
from decimal import Decimal
from typing import Any

import akshi


@dataclass
class Request:
    verb: str
    part: str = ""


@dataclass
class Part:
    price: Decimal
    count: int = 0
    due: date | None = None


def total(request):
    part = akshi.records("parts", Part).get(request.part).value
    return {"price": part.price * part.count, "due": part.due}


def restock(request):
    parts = akshi.records("parts", Part)
    record = parts.get(request.part)
    write = parts.update(record.id, {"count": record.value.count + 2}, version=record.version)
    with akshi.records("parts").open(record.id, "manual") as manual:
        text = manual.read().decode()
    return {"record": list(asdict(record)), "write": [list(asdict(write)), write.fields, text]}


def scan(_request):
    scans = akshi.journal.open("scans")
    (entry,), _ = scans.read()
    _id, tag, text, _originator, _author, _at_ms, score, _place, record, files = astuple(entry)
    with scans.open(entry) as file:
        return {"row": [tag, text, score, record, list(files)], "content": file.read().decode()}


def ask(_request):
    return {"place": akshi.task.ask("Where?").text}


def label(_request):
    akshi.task.attach(akshi.files.part(b"VALVE", "label.txt", "text/plain"))
    return {}


@akshi.typed
def answer(request: Request) -> dict[str, Any]:
    verbs = {verb.__name__: verb for verb in (total, restock, scan, ask, label)}
    return verbs[request.verb](request)
