"""Two homes with what release 0.9.0 introduced.

The server has a typed agent, and a consumer of a journal that the laptop joined with
`--all-writers`. The laptop has erased one entry, and has written another that is not yet synced.
The folder `files` has a finished batch and a package that requests more than 64 MiB. The recorder
and test_application_home.py both use this module.
"""

import json
import subprocess

from tests.releases.copies_home import LISTEN
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "application.tar.xz"
FACTS = "application.json"
_AGENTS = {
    "shipping": """import dataclasses, datetime, decimal, akshi

@dataclasses.dataclass
class Parcel:
    weight_kg: decimal.Decimal
    day: datetime.date | None = None

@dataclasses.dataclass
class Quote:
    price: decimal.Decimal
    day: datetime.date | None

@akshi.typed
def answer(parcel: Parcel) -> Quote:
    if parcel.weight_kg > 30:
        raise akshi.GiveUp("too heavy")
    return Quote(parcel.weight_kg * 2, parcel.day)
""",
    "monitor": """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (tag)")
    akshi.database.execute_many("INSERT INTO seen VALUES (?)", [[e.tag] for e in task.entries])
    return " ".join(tag for [tag] in akshi.database.query("SELECT tag FROM seen").rows)
""",
}
_BATCH = """import dataclasses, datetime, decimal, json, sys
from akshi_mesh.client import connect

@dataclasses.dataclass
class Parcel:
    weight_kg: decimal.Decimal
    day: datetime.date

parcel = Parcel(decimal.Decimal("1.10"), datetime.date(2027, 1, 4))
inputs = [parcel, {"weight_kg": 2.5}, '{"weight_kg": 3}', {"weight_kg": 31}]
with connect(home=sys.argv[1]) as node:
    print(json.dumps(list(node.map("self/shipping", inputs, state=sys.argv[2]))))
"""
_CONFIG = """[[agents]]
name = "shipping"
source = "shipping.py"
[[agents]]
name = "monitor"
source = "monitor.py"
capabilities.database = true
"""


def report(server, files):
    """Return the server's entries, and the results of the batch, which its own release runs."""
    command = [server.python, "-I", "-c", _BATCH, server.home, files / "batch.state"]
    return {
        "feed": feed(server),
        "latest": server.post("journal_latest", journal="readings")["entries"],
        "program": {"batch": json.loads(subprocess.check_output(command))},
    }


def feed(node, *options):
    printed = node.command("journal", "follow", "readings", "--no-wait", "--json", *options)
    return [json.loads(line) for line in printed.splitlines()]


def populate(work, commit):
    """Create `server`, `laptop` and `files` in `work`, and return what the nodes report."""
    python = installed(commit, under=work) / ".venv/bin/python"
    server = Node(work / "server", python)
    laptop = Node(work / "laptop", python)
    files = work / "files"
    files.mkdir()
    server.command("init")
    laptop.command("init")
    for name, source in _AGENTS.items():
        (server.home / f"{name}.py").write_text(source)
    (server.home / "runtime.toml").write_text(_CONFIG)
    with laptop.running("--listen", "off"):
        with server.running(*LISTEN):
            invitation = server.command("invite", "--name=laptop", "--allow=journal:readings")
            laptop.command("join", "--name=server", "--all-writers", typed=invitation)
            server.command("agents", "allow", "monitor", "journal:readings")
            server.command("schedule", "add", "monitor", "--on-journal=readings", "--entries")
            for tag in ("north", "east", "mistake"):
                entry = laptop.post("journal_append", journal="readings", tag=tag, text=tag)
            wait_for(lambda: "mistake" in server.ask("self/monitor", "Which tags?"))
            laptop.command("journal", "erase", "readings", entry["id"], "--yes")
            wait_for(lambda: server.texts("readings") == ["north", "east"])
            server.command(
                "agents", "pack", "shipping", "--memory=128", "--out", files / "big.akshi"
            )
            facts = report(server, files)
        laptop.post("journal_append", journal="readings", tag="unsynced", text="unsynced")
    return facts
