"""Two homes with what release 0.10.0 introduced.

The office and the van share the records `orders`. They have a conflict in one record, and the
office has not fetched the photo of another. The office has erased a record that the van wrote,
and the van has not heard of that yet. The office also has a consumer that has set an entry aside,
a tier 2 agent that mounts the folder `prices`, and a native agent in the folder `native`. The
recorder and test_records_home.py both use this module.
"""

from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "records.tar.xz"
FACTS = "records.json"
FOLDERS = ("office", "van", "prices", "native")
PHOTO = b"a photo that only the van has"
ERASED_NAME = "Ada Quillfeather"
_MONITOR = """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (text)")
    if task.text == "accept":
        akshi.database.execute("CREATE TABLE lenient (unused)")
    is_lenient = akshi.database.query("SELECT 1 FROM sqlite_schema WHERE name = 'lenient'").rows
    for entry in task.entries:
        value = entry.text if is_lenient else str(int(entry.text))
        akshi.database.execute("INSERT INTO seen VALUES (?)", value)
    return " ".join(text for [text] in akshi.database.query("SELECT text FROM seen").rows)
"""
_PRICER = """import dataclasses, pathlib, akshi

def answer(task):
    entry = akshi.journal.open("readings").read()[0][0]
    return f"{pathlib.Path('/prices/valve').read_text()} {len(dataclasses.astuple(entry))}"
"""
_NATIVE = """import dataclasses, akshi_agent

def answer(task):
    entry = akshi_agent.journal.open("readings").read()[0][0]
    return " ".join(dataclasses.asdict(entry))

akshi_agent.serve(answer)
"""
_CONFIG = """[[agents]]
name = "monitor"
source = "monitor.py"
capabilities.database = true
"""


def stored(node):
    """Return what a running node says about its records."""
    records = node.post("records_list", journal="orders")["records"]
    return {
        "records": records,
        "patches": {
            record_id: node.post("records_history", journal="orders", record_id=record_id)[
                "patches"
            ]
            for record_id in ("boiler", "leaver", "roof")
        },
    }


def get(node, record_id, **options):
    return node.post("records_get", journal="orders", record_id=record_id, **options)["record"]


def update(node, record_id, fields, **options):
    return node.post(
        "records_update", journal="orders", record_id=record_id, fields=fields, **options
    )


def tier_2_answers(office):
    return {name: office.ask(f"self/{name}", "") for name in ("pricer", "native")}


def _add_agents(office, work):
    for name in ("prices", "native"):
        (work / name).mkdir()
    (work / "prices/valve").write_text("19.90")
    (work / "native/agent.py").write_text(_NATIVE)
    (office.home / "pricer.py").write_text(_PRICER)
    for source in (office.home / "pricer.py", work / "native"):
        office.command("agents", "add", source, "--tier=2", "--cap=journal:readings")
    office.command("agents", "allow", "pricer", f"filesystem:{work / 'prices'}", "--mount")


def _set_an_entry_aside(office):
    office.command("agents", "allow", "monitor", "journal:readings")
    consumer = ("--on-journal=readings", "--entries", "--on-failure=set-aside")
    office.command("schedule", "add", "monitor", *consumer)
    for text in ("1", "fault", "3"):
        office.post("journal_append", journal="readings", text=text)
    wait_for(lambda: office.ask("self/monitor", "Which?") == "1 3")


def _write_records(office, van, work):
    """Let the van write three records, and return the versions of the boiler, oldest first."""
    invitation = van.command("invite", "--name=office", "--allow=journal:orders")
    office.command("join", "--name=van", "--files=on-demand", typed=invitation)
    van.command("trust", "add", "office", "--allow=eraser:orders")
    (work / "roof.jpg").write_bytes(PHOTO)
    van.command("records", "update", "orders", "roof", "--file", f"photo={work / 'roof.jpg'}")
    update(van, "leaver", {"name": ERASED_NAME})
    created = update(van, "boiler", {"status": "open", "parts": [{"valve": 2}], "hours": 1.5})
    wait_for(lambda: get(office, "boiler"))
    edited = update(office, "boiler", {"hours": 2})
    wait_for(lambda: get(van, "boiler")["version"] == edited["version"])
    return [created["version"], edited["version"]]


def populate(work, commit):
    """Create `FOLDERS` in `work`, and return what the nodes report."""
    python = installed(commit, under=work) / ".venv/bin/python"
    office = Node(work / "office", python)
    van = Node(work / "van", python)
    office.command("init")
    van.command("init")
    (office.home / "monitor.py").write_text(_MONITOR)
    (office.home / "runtime.toml").write_text(_CONFIG)
    with office.running("--listen", "off"):
        _add_agents(office, work)
        _set_an_entry_aside(office)
        with van.running(*LISTEN):
            versions = _write_records(office, van, work)
        update(office, "boiler", {"status": "canceled"})
    with van.running(*LISTEN):
        update(van, "boiler", {"status": "done"})
        with office.running("--listen", "off", *dialing(van)):
            wait_for(lambda: get(office, "boiler")["version"] == get(van, "boiler")["version"])
        facts = {"folder": str(work), "van": stored(van)}
    with office.running("--listen", "off"):
        office.post("records_erase", journal="orders", record_id="leaver")
        facts["office"] = stored(office)
        facts["earlier"] = [get(office, "boiler", version=version) for version in versions]
        facts["aside"] = office.post("schedule_aside", agent="monitor")
        facts["tier 2"] = tier_2_answers(office)
    return facts
