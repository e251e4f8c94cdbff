"""Agent code that must pass in both tiers and in the mock host. A line `---` starts a new task."""

import textwrap

_START = """
import akshi, dataclasses, io
orders = akshi.records("ordersTIER")
board = akshi.journal.open("boardTIER")

def raised(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except Exception as error:
        return getattr(error, "reason", type(error).__name__)
"""
ALL = {
    "versions": """
        assert orders.get("v") is None
        assert orders.update("v", {"a": 1, "b": "é"}, version="").fields == ["a", "b"]
        ---
        first = orders.get("v")
        second = orders.update("v", {"a": 2, "b": "é"}, version=first.version)
        assert (second.fields, second.version) == (["a"], orders.get("v").version)
        assert raised(orders.update, "v", {"a": 3}, version=first.version) == "stale"
        orders.update("v", {"a": 1, "b": "x"}, version=first.version)
        assert orders.get("v", version=second.version).value == {"a": 2, "b": "é"}
        assert raised(orders.update, "v", {"a": 3}, version="0") == "unknown-version"
        assert raised(orders.update, "v", {"_a": 3}) == "Fault"
        ---
        assert (orders.get("v").value, orders.get("v").conflicts) == ({"a": 2, "b": "x"}, {})
        orders.delete("v")
        assert raised(orders.update_many, {"w": {"a": 1}, "v": {"a": 5}}) == "deleted"
        assert orders.get("v") is orders.get("w") is None
        assert [patch.values for patch in orders.history("v")][1:] == [{"a": 2}, {"b": "x"}, {}]
    """,
    "lists": """
        orders.update_many({f"l{n}": {"kind": "l", "n": n} for n in range(150)})
        assert len(orders.list(where={"kind": "l"})) == 150
        ---
        orders.update_many({"l0": {"n": "text"}, "l1": {"kind": "x"}, "l9": {"n": None}})
        orders.delete("l2")
        ids = [record.id for record in orders.list(where={"kind": "l"}, order_by="n")]
        assert (len(ids), ids[:3], ids[-2:]) == (148, ["l9", "l3", "l4"], ["l149", "l0"])
        found = orders.list(where={"kind": "l"}, order_by="-n", limit=2)
        assert [record.id for record in found] == ["l0", "l149"]
        assert orders.list(conflicts=True) == []
    """,
    "numbers and IDs": """
        import uuid
        big = {f"big{n}": {"big": 2**63 + n, "kind": "big"} for n in (10, 5, 6)}
        orders.update_many(big)
        assert [record.id for record in orders.list(where={"big": 2**63 + 5})] == ["big5"]
        first = orders.update(uuid.UUID(int=7), {"hours": 2.0, "note": "a"})
        assert first.id == str(uuid.UUID(int=7))
        ---
        import uuid
        assert [record.id for record in orders.list(where={"big": 2**63 + 5})] == ["big5"]
        found = orders.list(where={"kind": "big"}, order_by="big")
        assert [record.id for record in found] == ["big5", "big6", "big10"]
        key = uuid.UUID(int=7)
        shown = orders.get(key)
        orders.update(key, {"hours": 3.5})
        form = {"hours": 2, "note": "b"}
        assert orders.update_many({key: form}, versions={key: shown.version})[0].fields == ["note"]
        orders.delete(key)
        assert len(orders.history(key)) == 4
        assert orders.history(key, undone=True) == orders.history(key)
    """,
    "classes": """
        fields = [("n", int), ("photo", akshi.RecordFile | None)]
        Order = dataclasses.make_dataclass("Order", fields)
        typed = akshi.records("ordersTIER", Order)
        typed.update("c", Order(3, akshi.File(b"roof", name="a.jpg")))
        order = typed.get("c").value
        assert (order.n, order.photo.media_type) == (3, "image/jpeg")
        assert typed.update("c", {"n": "3"}).fields == typed.update("c", order).fields == []
        assert raised(typed.update, "c", {"n": "x"}) == "Mismatch"
        assert raised(typed.update, "mistyped", {"photo": None}) == "Mismatch"
        typed.delete("c")
        typed.update("c", {"photo": None}, force=True)
        Wrong = dataclasses.make_dataclass("Wrong", [("photo", akshi.File | None)])
        assert raised(akshi.records, "ordersTIER", Wrong) == "TypeError"
    """,
    "defaults": """
        import uuid
        ref = dataclasses.field(default_factory=uuid.uuid4)
        Order = dataclasses.make_dataclass("Order", [("n", int), ("ref", uuid.UUID, ref)])
        typed = akshi.records("ordersTIER", Order)
        assert typed.update("d", {"n": 1}).fields == ["n", "ref"]
        assert typed.update("d", {"n": 2}).fields == ["n"]
        assert typed.get("d") == typed.get("d")
    """,
    "validators": """
        @dataclasses.dataclass
        class Person:
            email: str
            def __post_init__(self):
                self.email = self.email.lower()
        people = akshi.records("ordersTIER", Person)
        validated = akshi.records("ordersTIER", Person, store_validated=True)
        as_given = akshi.records("ordersTIER", Person, store_validated=False)
        as_given.update("ann", {"email": "Ann@X.org"})
        people.update("bob", {"email": "Bob@X.org"})
        stored = [orders.get(name).value["email"] for name in ("ann", "bob")]
        assert stored == ["Ann@X.org", "bob@x.org"]
        for email in "ann@x.org", "Ann@X.org":
            assert [found.id for found in people.list(where={"email": email})] == ["ann"]
        assert [found.id for found in validated.list(where={"email": "bob@x.org"})] == ["bob"]
    """,
    "files in records": """
        data = bytes(range(251)) * 2_000
        orders.update("f", {"a": akshi.File(io.BytesIO(data)), "b": akshi.File(b""), "n": 1})
        assert orders.open("f", "a").read() == data
        ---
        value = orders.get("f").value
        assert orders.update("f", value).fields == []
        orders.update("f", value | {"copy": value["a"], "json": dict(value["a"])}, force=True)
        ---
        for field in "a", "copy":
            file = orders.open("f", field)
            file.seek(-3, io.SEEK_END)
            assert (file.read(), file.size_bytes) == (bytes([248, 249, 250]), 502_000)
        assert orders.open("f", "b").read() == b""
        assert raised(orders.open, "f", "json") == raised(orders.open, "none", "a") == "Fault"
    """,
    "files in entries": """
        board.append("f", "two", files=[akshi.File(b"1"), akshi.files.part(b"2", "b.txt")])
        assert board.open(board.read()[0][-1], 1).read() == b"2"
        assert raised(board.append, "f", "", files=[akshi.File(b"1")] * 17) == "Fault"
        ---
        entry = board.latest("f")["f"]
        assert (entry.text, [file["name"] for file in entry.files]) == ("two", ["file", "b.txt"])
        assert board.open(entry).read() == b"1"
        assert raised(board.open, entry, 2) == "Fault"
        assert raised(akshi.journal.open("ordersTIER").open, entry) == "Fault"
        assert raised(akshi.records("boardTIER").update, "1", {"a": 1}) == "Fault"
    """,
}


def steps(name):
    return [_START + step for step in textwrap.dedent(ALL[name]).split("---\n")]
