"""A Python agent handles everyday data with the limits that `agents add` writes."""

import pytest

from tests.promises import world

pytestmark = pytest.mark.slow("extended")

SOURCE = """\
import csv, io
import akshi

def answer(task):
    if task.text == "sum":
        rows = csv.DictReader(io.StringIO(akshi.files.read(task.files[0]).decode()))
        return str(sum(float(row["amount"]) for row in rows))
    if task.text == "pdf":
        return [akshi.files.part(bytes(range(250)) * 40_000, "report.pdf", "application/pdf")]
    return str(len(bytes(int(task.text) << 20)) >> 20)
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "host")
        source = directory / "analyst.py"
        source.write_text(SOURCE)
        node.must("agents", "add", str(source), "--no-trial")
        # Time depends on the machine's load; memory and fuel do not.
        with node.process.config.open("a") as config:
            config.write("[agents.limits]\nwall_clock_s = 600\n")
        with world.running(node):
            yield node


def test_sums_a_column_of_a_20_mb_csv(node, tmp_path):
    table = tmp_path / "year.csv"
    row = "2026-01-01T00:00:00,station-17,ok,12.50\n"
    table.write_text("time,place,state,amount\n" + row * 500_000)
    done = node.must("task", "send", "self/analyst", "sum", "--file", str(table))
    assert done.out.strip() == "6250000.0"


def test_saves_a_10_mb_pdf(node, tmp_path):
    node.must("task", "send", "self/analyst", "pdf", "--save", str(tmp_path))
    assert (tmp_path / "report.pdf").read_bytes() == bytes(range(250)) * 40_000


def test_running_out_of_memory_names_the_setting(node):
    assert node.ask("self/analyst", "200")["text"] == "200"
    assert "raise memory_mb" in node.ask("self/analyst", "256")["why"]
