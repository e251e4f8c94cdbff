"""The queries and operations that every interface to records must answer alike.

A case is a list of steps on a new journal, each with its expected result. The steps are JSON, in
the API's forms. `RUNNER` performs them with a client's or an agent's `Records`. The typed programs
run wherever there are classes.
"""

import json
import textwrap

INVALID = {"refused": "invalid"}


def update(record_id, fields=None, **options):
    return {"verb": "update", "id": record_id, "fields": fields or {}, **options}


def add(record_id, name, amount):
    return update(record_id, apply={name: {"add": amount}})


def members(record_id, name, changes):
    return update(record_id, apply={name: {"members": changes}})


def get(record_id):
    return {"verb": "get", "id": record_id}


def delete(record_id):
    return {"verb": "delete", "id": record_id}


def find(*conditions, order_by="", limit=50):
    return {"verb": "find", "conditions": conditions, "order_by": order_by, "limit": limit}


def count(*conditions):
    return {"verb": "count", "conditions": conditions}


def total(field, *conditions):
    return {"verb": "sum", "field": field, "conditions": conditions}


def _stored(records):
    return [(update(record_id, fields), sorted(fields)) for record_id, fields in records.items()]


_STOCK = {
    "a": {"name": "Zed", "qty": 3, "price": "9.50", "due": "2027-03-01", "tags": ["cold"]},
    "b": {"name": "adam", "qty": 12, "price": 25, "due": "2027-02-28T23:30:00-01:00"},
    "c": {"name": "Émile", "qty": 2**63 + 5, "price": "100", "tags": ["cold", "new"]},
    "d": {"name": "Emma", "qty": "many", "price": 0.25, "due": "2027-01-15"},
    "e": {"name": "Bob", "is_out": True},
}
CASES = {
    "conditions": [
        *_stored(_STOCK),
        (find(), ["a", "b", "c", "d", "e"]),
        (find(["qty", "<", 12]), ["a"]),
        (find(["qty", ">=", 3], ["qty", "<=", 12]), ["a", "b"]),
        (find(["qty", ">", 2**63 + 4]), ["c"]),
        (find(["qty", "==", 2**63 + 6]), []),
        (find(["price", ">", 9], order_by="-price"), ["c", "b", "a"]),
        (find(["due", "<", "2027-03-01T00:15:00Z"], order_by="due"), ["d", "a"]),
        (find(["name", "prefix", "em"]), ["c", "d"]),
        (find(["name", "in", ["Bob", "zed", "adam"]]), ["b", "e"]),
        (find(["tags", "has", "cold"], ["name", "==", "Zed"]), ["a"]),
        (find(["due", "==", None]), ["c", "e"]),
        (find(["is_out", "==", True]), ["e"]),
        (find(["colour", "==", "red"]), []),
        (find(order_by="name"), ["b", "e", "c", "d", "a"]),
        (find(order_by="-qty", limit=3), ["d", "c", "b"]),
        (find(["qty", "~", 1]), INVALID),
        (find(["qty", "in", 1]), INVALID),
        (find(["_deleted", "==", 1]), INVALID),
        (count(), 5),
        (count(["tags", "has", "cold"]), 2),
        (total("qty"), 2**63 + 20),
        (total("price"), "134.75"),
        (total("price", ["name", "in", ["adam", "Emma"]]), 25.25),
        (total("qty", ["name", "==", "nobody"]), 0),
        (delete("a"), None),
        (add("b", "qty", -11), ["qty"]),
        (find(["qty", "<", 5]), ["b"]),
        (count(["tags", "has", "cold"]), 1),
    ],
    "dates": [
        *_stored(
            {
                "a": {"at": "2027-03-31 09:00:00+00"},
                "b": {"at": "2027-03-31 23:59:59.999 UTC"},
                "c": {"at": "2027-04-01T01:30:00+02:00[Europe/Paris]"},
                "d": {"at": "2027-04-01"},
            }
        ),
        (find(["at", ">=", "2027-03-01"], order_by="at"), ["a", "c", "b", "d"]),
        (find(["at", "<=", "2027-03-31"]), ["a", "b"]),
        (find(["at", ">", "2027-03-31"]), ["c", "d"]),
        (count(["at", "<=", "2027-03-31T00:00"]), 0),
        (find(["at", ">=", "2027-03"]), INVALID),
        (count(["at", "<", 2028]), INVALID),
        (count(["at", "prefix", "2027-03"]), 2),
    ],
    "letters": [
        *_stored({"a": {"n": "Zoë"}, "b": {"n": "Œuf"}, "c": {"n": "Æble"}}),
        *_stored({"d": {"n": "Йод"}, "e": {"n": "Иван"}}),
        (find(order_by="n"), ["c", "b", "a", "e", "d"]),
        (find(["n", "prefix", "Й"]), ["d"]),
        (find(["n", "prefix", "и"]), ["e"]),
        (find(["n", "prefix", "oe"]), ["b"]),
    ],
    "counters": [
        (update("a", {"qty": 10, "name": "tent"}), ["name", "qty"]),
        (add("a", "qty", -2), ["qty"]),
        (add("a", "qty", -2), ["qty"]),
        (add("a", "kg", 0.1), ["kg"]),
        (add("a", "kg", 0.2), ["kg"]),
        (add("a", "price", "0.10"), ["price"]),
        (add("a", "price", 2), ["price"]),
        (add("a", "name", 1), INVALID),
        (get("a"), {"name": "tent", "qty": 6, "kg": 0.3, "price": "2.10"}),
        (update("a", {"qty": 6, "name": "Tent"}), ["name"]),
        (update("a", {"qty": 41}), {"refused": "conflict"}),
        (update("a", {"qty": 41}, force=True), ["qty"]),
        (add("a", "qty", 1), ["qty"]),
        (add("new", "qty", 8), ["qty"]),
        (total("qty"), 50),
        (delete("new"), None),
        (add("new", "qty", 1), {"refused": "deleted"}),
    ],
    "sets": [
        (update("a", {"tags": ["new", "cold"], "qty": 1}), ["qty", "tags"]),
        (members("a", "tags", {"on-loan": True, "new": False}), ["tags"]),
        (members("a", "qty", {"x": True}), INVALID),
        (
            update("a", {"by": "Ann"}, apply={"qty": {"add": -1}, "at": {"members": {"b": True}}}),
            ["at", "by", "qty"],
        ),
        (get("a"), {"tags": ["cold", "on-loan"], "qty": 0, "by": "Ann", "at": ["b"]}),
        (find(["tags", "has", "on-loan"]), ["a"]),
        (find(["tags", "has", "new"]), []),
    ],
    "replace": [
        (update("a", {"x": 1, "y": 2}), ["x", "y"]),
        (update("a", {"z": 3}, replace=True), ["x", "y", "z"]),
        (count(["x", "==", None], ["y", "==", None], ["z", "==", 3]), 1),
        (delete("a"), None),
        (update("a", {"x": 4}), {"refused": "deleted"}),
        (update("a", {"x": 4}, replace=True), ["x", "z"]),
        (count(["x", "==", 4], ["z", "==", None]), 1),
    ],
}


def steps_of(name):
    return [step for step, _ in CASES[name]]


def check(name, results):
    """Compare as JSON text, in which 1, 1.0 and true differ."""
    for (step, expected), result in zip(CASES[name], results, strict=True):
        assert json.dumps(result, sort_keys=True) == json.dumps(expected, sort_keys=True), step


def in_tasks(steps, *, is_staged):
    """Group steps into an agent's tasks. Unless `is_staged`, a read sees only committed writes."""
    tasks = [[]]
    has_written = False
    for step in steps:
        is_write = step["verb"] in ("update", "delete")
        if has_written and not is_write and not is_staged:
            tasks.append([])
        tasks[-1].append(step)
        has_written = is_write
    return tasks


# `api` is the module `akshi` or `akshi_mesh.client`.
RUNNER = """
import decimal, json

def operation(api, wire):
    if "add" in wire:
        return api.Add(wire["add"])
    included = [member for member, is_in in wire["members"].items() if is_in]
    return api.Include(*included) | api.Exclude(*wire["members"].keys() - included)

def result_of(api, records, verb, id=None, fields=None, apply={}, conditions=(), **options):
    if verb == "update":
        operations = {name: operation(api, wire) for name, wire in apply.items()}
        return sorted(records.update(id, fields | operations, **options).fields)
    if verb == "get":
        return records.get(id).value
    if verb == "delete":
        return records.delete(id) and None
    if verb == "find":
        return [record.id for record in records.find(*conditions, **options)]
    if verb == "count":
        return records.count(*conditions)
    total = records.sum(options["field"], *conditions)
    assert not isinstance(total, str)
    return str(total) if isinstance(total, decimal.Decimal) else total

def run(api, records, steps):
    results = []
    for step in json.loads(steps):
        try:
            results.append(result_of(api, records, **step))
        except api.RecordConflict as conflict:
            results.append({"refused": conflict.reason})
        except (ValueError, getattr(api, "BadRequest", None) or api.Fault) as error:
            results.append({"refused": getattr(error, "code", None) or "invalid"})
    return json.dumps(results)
"""


def agent_code(journal, steps):
    """Return a program that leaves the results of `steps` in `out`, as JSON text."""
    call = f"run(akshi, akshi.records({journal!r}), {json.dumps(steps)!r})"
    return f"{RUNNER}\nimport akshi\nout = {call}\n"


# These get `api`, and `records`, which takes a class or None.
_TYPED_START = """
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal

Add, Include, Exclude = api.Add, api.Include, api.Exclude

@dataclass
class Item:
    name: str
    qty: int = 0
    minimum: int = 5
    limit: int | None = 7
    price: Decimal = Decimal(0)
    seen: datetime | None = None
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        if self.qty < 0:
            raise ValueError("qty is negative")

items = records(Item)
plain = records(None)

def ids(*conditions, **options):
    return [record.id for record in items.find(*conditions, **options)]

def refused(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except ValueError as error:
        return str(error)
    except api.RecordConflict as conflict:
        return conflict.reason
    raise AssertionError(f"accepted: {arguments}")
"""
_TYPED = {
    "spellings": """
        noon = datetime(2027, 1, 4, 12, tzinfo=UTC)
        paris = noon.astimezone(timezone(timedelta(hours=1)))
        items.update("a", {"name": "a", "price": Decimal("2.50"), "seen": noon})
        items.update("b", {"name": "b", "price": Decimal("2.5"), "seen": paris})
        items.update("c", {"name": "c", "price": Decimal("1E+2")})
        assert ids(("price", "==", Decimal("2.500"))) == ids(("seen", "==", paris)) == ["a", "b"]
        assert ids(("price", "==", "100")) == ids(("price", "in", [100])) == ["c"]
        assert ids(("seen", "<", date(2027, 1, 5)), ("price", "<", 2.6)) == ["a", "b"]
        assert ids(("seen", "==", date(2027, 1, 4))) == ids(("seen", "==", "2027-01-04")) != []
        assert plain.count(("price", "==", Decimal("2.500"))) == 2
        assert "by value" in refused(items.count, ("price", "in", [1, 2]))
        assert "expected a number" in refused(items.count, ("qty", "<", "few"))
        assert "unknown field" in refused(items.find, ("colour", "==", 1))
        assert repr((items.sum("price"), items.sum("qty"))) == "(Decimal('105.00'), 0)"
        assert repr(items.sum("price", ("name", "==", "x"))) == "Decimal('0')"
    """,
    "defaults": """
        items.update("absent", {"name": "a"})
        items.update("set", {"name": "b", "minimum": 1, "limit": 9})
        plain.update("null", {"name": "c", "minimum": None, "limit": None})
        shown = {record.id: record.value for record in items.list()}
        for name, value in ("minimum", 5), ("limit", 7), ("limit", None), ("qty", 0):
            equal = [key for key in shown if getattr(shown[key], name) == value]
            assert equal and ids((name, "==", value)) == equal, name
        assert ids(order_by="limit") == ["null", "absent", "set"]
        assert (items.sum("minimum"), items.sum("limit")) == (11, 16)
        for key in "absent", "null":
            assert "plain value first" in refused(items.update, key, {"minimum": Add(1)})
        items.update_many({"set": {"minimum": Add(1)}, "null": {"limit": Add(1), "qty": Add(1)}})
        assert (items.get("set").value.minimum, items.get("null").value.limit) == (2, 1)
    """,
    "operations": """
        items.update("a", {"name": "a", "qty": Add(3.0), "tags": Include("x", "y")})
        form = items.get("a")
        items.update("a", {"qty": Add("-1"), "price": Add(0.1), "tags": Exclude("x")})
        stored = plain.get("a").value
        assert repr([stored[name] for name in ("qty", "price", "tags")]) == "[2, '0.1', ['y']]"
        assert "integer" in refused(items.update, "a", {"qty": Add(0.5)})
        assert "negative" in refused(items.update, "a", {"qty": Add(-3)})
        assert "negative" in refused(items.update, "a", {"qty": Add(-3)}, version=form.version)
        assert "not a number" in refused(items.update, "a", {"name": Add(1)})
        assert "not a set" in refused(items.update, "a", {"qty": Include("x")})
        assert "needs name" in refused(items.update, "b", {"qty": Add(1)})
        changes = {"qty": Add(-1), "price": Add("0.1"), "tags": Exclude("x")}
        assert items.history("a")[-1].values == changes
        form.value.name = "A"
        assert items.update("a", form.value, version=form.version).fields == ["name"]
        assert refused(items.update, "a", {"qty": "9"}, version=form.version) == "stale"
        assert refused(items.update, "a", form.value) == "conflict"
        assert items.update("a", {"qty": "2", "price": "0.10"}).fields == []
        items.update("a", {"limit": 1})
        assert "needs name" in refused(items.update, "a", {"qty": 1}, replace=True)
        version = items.get("a").version
        items.update("a", {"name": "new"}, replace=True, version=version)
        assert items.get("a").value == Item("new")
    """,
    "limits": """
        deep = []
        for _ in range(500):
            deep = [deep]
        assert "30" in refused(plain.update, "a", {"x": deep})
        assert "30" in refused(plain.update_many, {"a": {"x": deep}})
        assert "30" in refused(items.update, "a", {"name": "a", "tags": deep})
        assert "30" in refused(plain.count, ("x", "==", deep))
        assert "30" in refused(plain.list, where={"x": deep})
    """,
    "users": """
        items.update("a", {"name": "a"})
        items.update("a", {"qty": Add(1)}, by="ann")
        items.update_many({"a": {"qty": Add(1)}}, by="Zoë")
        assert plain.get("a").value == {"name": "a", "qty": 2}
        for by in "", "a" * 65, "a\\nb", 7:
            assert "invalid by" in refused(items.update, "a", {"qty": Add(1)}, by=by)
            assert "invalid by" in refused(items.update_many, {"a": {"qty": Add(1)}}, by=by)
            assert "invalid by" in refused(items.delete, "a", by=by)
        items.delete("a", by="bob")
        assert [patch.by for patch in items.history("a")] == [None, "ann", "Zoë", "bob"]
    """,
    "groups": """
        plain.update_many({
            "a": {"name": "tent", "qty": 2, "price": "9.5", "tags": ["cold", "new"]},
            "b": {"name": "tent", "qty": 3, "price": "9.50", "minimum": 1, "tags": ["new"]},
            "c": {"name": "Axe", "qty": 4, "price": "20", "limit": None},
        })
        assert list(items.sum("qty", by="name").items()) == [("Axe", 4), ("tent", 5)]
        assert items.count(by="price") == {Decimal("9.5"): 2, Decimal(20): 1}
        assert plain.count(by="price") == {"9.5": 1, "9.50": 1, "20": 1}
        assert repr(items.sum("price", by="price")[Decimal("9.5")]) == "Decimal('19.00')"
        assert items.sum("qty", by="tags") == {None: 4, "cold": 2, "new": 5}
        assert items.count(by=("minimum", "limit")) == {(1, 7): 1, (5, None): 1, (5, 7): 1}
        assert items.count(("qty", ">", 3), by=("name",)) == {("Axe",): 1}
        assert items.count(("qty", ">", 9), by="name") == {}
        assert "unknown field" in refused(items.count, by="nmae")
        assert "by" in refused(items.sum, "qty", by=())
        assert items.count(by="name", min_count=2) == {"tent": 2}
        assert items.count(by="price", min_count=2) == {Decimal("9.5"): 2}
        assert plain.count(by="price", min_count=2) == {}
        assert "min_count" in refused(items.count, min_count=2)
        assert "min_count" in refused(items.count, by="name", min_count=0)
    """,
    "pages of groups": """
        names = [f"{n:03}" + "x" * 2_000 for n in range(140)]
        for n in range(0, 140, 20):
            plain.update_many({name[:3]: {"name": name, "qty": 2} for name in names[n : n + 20]})
        assert list(plain.count(by="name").items()) == [(name, 1) for name in names]
        assert plain.sum("qty", by="name") == dict.fromkeys(names, 2)
    """,
    "pages": """
        plain.update_many({f"r{n:03}": {"name": "n", "qty": n} for n in range(130)})
        plain.update("r005", {"name": 5})
        first = items.find(("qty", ">", 1), order_by="qty", limit=120)
        last = items.find(("qty", ">", 1), order_by="qty", limit=120, after=first.after)
        assert (len(first), last.after) == (120, None)
        assert [record.value.qty for record in first + last] == [2, 3, 4, *range(6, 130)]
        assert items.count(("qty", ">", 1)) == 128
    """,
}
TYPED = {name: _TYPED_START + textwrap.dedent(text) for name, text in _TYPED.items()}


def typed_agent_code(journal, name):
    start = f"import akshi as api\nrecords = lambda cls: api.records({journal!r}, cls)\n"
    return start + TYPED[name]
