"""Generated records return equal from an export, through the import command that it prints."""

import json
import random
import shlex
from datetime import date

import pytest

from tests.promises import world

pytestmark = pytest.mark.slow("processes")

PIECES = [*"=+-@'\",;|\\ ", "007", "1.5", "1,200", "true", "null", "n/a", "Total", "ë", "e\u0308"]
PIECES += ["\u00a0", "日本", "😀", "\uff1d", "sep=", "04/03/2027", "a"]
CONTROLS = ["\n", "\r\n", "\r", "\t", "\u2028", "\x1a"]
NAMES = ["id", "ID", "Name", "name", "=sum", "'q", "-n", " lead", "a,b", "a;b", 'say "hi"', "a=b"]
NAMES += ["journal", "version", "conflicts", "value", "größe", "2027"]


def text(draw, pieces=(*PIECES, *CONTROLS)):
    return "".join(draw.choices(pieces, k=draw.randint(1, 4)))


def number(draw):
    return draw.choice([draw.randint(-9_999, 9_999) / 8, draw.uniform(-1, 1), 1e22, 1e-7, 2.0])


def anything(draw):
    extremes = [5e-324, 1.5e300, 2**63 + 5, [], {}, [text(draw), None, 1.0], {text(draw): [True]}]
    return draw.choice([text(draw), number(draw), draw.randrange(9), False, *extremes])


KINDS = (
    text,
    number,
    anything,
    lambda draw: draw.randint(-(10 ** draw.randint(1, 18)), 10 ** draw.randint(1, 18)),
    lambda draw: draw.random() < 0.5,
    lambda draw: date.fromordinal(draw.randint(1, date.max.toordinal())).isoformat(),
    lambda draw: f"2030-01-31T{draw.randrange(24):02}:30:00+02:00",
    lambda draw: f"{draw.randint(-999, 999)}.{draw.randrange(100):02}",
    lambda draw: f"{draw.randrange(1_000):05}",
    lambda draw: draw.choice(["", None, "x"]),
)


def generated(seed):
    """Return records whose columns have random names and kinds. The first seed has no columns."""
    draw = random.Random(seed)
    names = draw.sample(NAMES, [0, len(NAMES), 1, 6][seed % 4])
    kinds = dict(zip(names, 2 * draw.sample(KINDS, len(KINDS)), strict=False))
    return {
        text(draw, PIECES): {
            name: kind(draw) for name, kind in kinds.items() if draw.random() < 0.9
        }
        for _ in range(40)
    }


def comparable(records, dropped):
    """JSON text tells 1 from 1.0 and from true."""
    return {
        record_id: {
            name: json.dumps(value, sort_keys=True)
            for name, value in fields.items()
            if value not in dropped
        }
        for record_id, fields in records.items()
    }


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "shop")
        with world.running(node):
            yield node


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("form", ["a.jsonl", "a.csv", "a.csv --semicolons"])
def test_export_and_import_give_equal_records(node, tmp_path, seed, form):
    name, *options = form.split()
    source, copy = (f"{side}{seed}-{len(form)}" for side in ("source", "copy"))
    records = generated(seed)
    node.process.client.records(source).update_many(records)
    done = node.must("records", "export", source, f"--output={tmp_path / name}", *options, "--json")
    words = shlex.split(done.objects[0]["import_command"])[1:]
    node.must(*(copy if word == source else word for word in words))
    copied = {record.id: record.value for record in node.process.client.records(copy).list()}
    dropped = [] if name == "a.jsonl" else [None, ""]
    assert comparable(copied, dropped) == comparable(records, dropped)


@pytest.mark.parametrize("options", [[], ["--semicolons"]])
def test_prices_with_and_without_fractions_return_unchanged(node, tmp_path, options):
    """A workbook gives such columns. Its user may also save the export with decimal commas."""
    journal, path = f"prices{len(options)}", tmp_path / "a.csv"
    prices = [4, 4.0, 2.5, -1.125, 1200, 0, 1e22, 1e-7, 2**62]
    records = {f"p{at}": {"price": price} for at, price in enumerate(prices)}
    node.process.client.records(journal).update_many(records)
    done = node.must("records", "export", journal, f"--output={path}", *options, "--json")
    words = shlex.split(done.objects[0]["import_command"])[1:]
    assert "0 records written" in node.must(*words).out
    if not options:
        path.write_bytes(path.read_bytes().replace(b",", b";").replace(b".", b","))
        assert "0 records written" in node.must(*words).out


@pytest.mark.parametrize("options", [[], ["--semicolons"]])
@pytest.mark.parametrize("costs", [["1.120", "-2.500"], ["14.10", "3", "1.000", "-0.50"]])
def test_decimals_keep_their_digits_even_if_they_look_like_thousands(
    node, tmp_path, options, costs
):
    journal, path = f"costs{len(options)}-{len(costs)}", tmp_path / "a.csv"
    records = {f"c{at}": {"cost": cost, "kg": 1.125} for at, cost in enumerate(costs)}
    node.process.client.records(journal).update_many(records)
    done = node.must("records", "export", journal, f"--output={path}", *options, "--json")
    assert "0 records written" in node.must("records", "update-many", journal, str(path)).out
    words = shlex.split(done.objects[0]["import_command"])[1:]
    node.must(*(f"{word}-copy" if word == journal else word for word in words))
    copied = node.process.client.records(f"{journal}-copy").list()
    assert {record.id: record.value for record in copied} == records
