"""The source of the agents that the tests of each kind of caller share."""

SALES = """
from dataclasses import dataclass
from datetime import date
from typing import Literal

import akshi


@dataclass
class Query:
    region: Literal["north", "south"]
    year: int


@dataclass
class Total:
    units: int
    until: date


@akshi.typed
def answer(query: Query) -> Total:
    return Total(query.year % 100, date(query.year, 12, 31))
"""
QUERY = {"region": "north", "year": 2026}
TOTAL = {"units": 26, "until": "2026-12-31"}

PLAIN = """
import akshi


def answer(task):
    match (task.text or task.metadata.get("do", "")).split():
        case ["text", size]:
            return "0123456789" * (int(size) // 10)
        case ["image", size]:
            return [akshi.files.part(bytes(int(size)), "a.png", "image/png")]
        case ["rows", count]:
            return {"rows": list(range(int(count)))}
        case ["ask"]:
            return {"reply": task.ask("Which?").text}
        case ["echo"]:
            return task.ask("What?").parts
        case ["both"]:
            return [{"text": "words"}, {"data": 1}]
        case ["read"]:
            return akshi.filesystem.read_file("/books/total.txt").decode()
        case ["fail"]:
            raise ValueError("no luck")
    return task.parts
"""
