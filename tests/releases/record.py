"""Let a commit write its fixtures: `make record-release COMMIT=…`.

    reference.toml                the example runtime.toml of its reference
    home.tar.xz                   the home of alice, after she has worked with bob; since 0.2.0 also
                                  with a package, a denial, a parked task and a fleet; since 0.3.0
                                  also with the things of belongings.py
    answers.json                  what her node answered before it ended, and when
    bundle.tar.gz, task.tar.gz    her audit log as a bundle, and the part about one task
    backup.akshi                  her backup, if the release has the command
    programs.tar.xz               up to 0.10.0, the home of programs_home.py
    devices.tar.xz, devices.json  since 0.5.0, the two homes of devices_home.py
    assistant.tar.xz, assistant.json  since 0.6.0, the home of assistant_home.py
    everyday.tar.xz, everyday.json    since 0.7.0, the home of everyday_home.py
    copies.tar.xz, copies.json        since 0.8.0, the homes of copies_home.py
    application.tar.xz, application.json  since 0.9.0, the homes of application_home.py
    records.tar.xz, records.json          since 0.10.0, the homes of records_home.py
    settings.tar.xz, settings.json        for 0.11.0, the homes of settings_home.py
    sites.tar.xz, sites.json              since 0.12.0, the homes of sites_home.py

With one of these names as a flag, such as `--devices`, only its two files are written. With
`--home`, all other files are written. With `--database`, only node.db is kept, as
formats/N.db.xz. Formats 1 to 5 and 36 were in no release; 7bdc7104, fbb697b3, a88c7195, 5a80ef88,
b4cb7ca8 and 383130137 wrote them. The keys in the files guard nothing.
"""

import json
import lzma
import re
import shutil
import sys
import tarfile
import tempfile
import time
from contextlib import nullcontext
from pathlib import Path

from tests.releases import (
    application_home,
    assistant_home,
    belongings,
    copies_home,
    devices_home,
    everyday_home,
    records_home,
    settings_home,
    sites_home,
)
from tests.releases.nodes import (
    FIXTURES,
    ROOT,
    VERSIONS,
    Node,
    drop_runtime,
    installed,
    python_of,
    wait_for,
)

SECRET = "fixture-0123456789abcdef"
PAYING = """
[agents.spend]
daily = "9.00EUR"
per_action = "1.00EUR"
rails = ["ledger"]
[agents.approval]
spend = { when = "high", timeout_s = 3600 }
"""
CONFIG = f"""
[mesh]
listen = "off"
[spend]
daily = "20.00EUR"
[[journals]]
name = "notes"
scope = "mesh"
[[journals]]
name = "clerk"
scope = "mesh"
[[agents]]
name = "echo"
wasm_path = "echo.wasm"
[[agents]]
name = "clerk"
wasm_path = "caller.wasm"
[agents.capabilities]
database = true
journal = true
spend = true
{PAYING}"""
PYTHON_CONFIG = f"""
[[agents]]
name = "buyer"
source = "buyer.py"
[agents.capabilities]
spend = true
{PAYING}"""
BUYER = """import akshi


def answer(task):
    charges = [akshi.Charge(300_000, "EUR", "ledger", payee) for payee in task.text.split()[1:]]
    return f"bought {len([akshi.spend.charge(one) for one in charges])}"
"""
ASKER_CONFIG = """
[[agents]]
name = "asker"
source = "asker.py"
"""
ASKER = "def answer(task):\n    return f\"{task.text} in {task.ask('Where?').text}\"\n"
GUEST_CONFIG = """
[[agents]]
name = "guest"
wasm_path = "caller.wasm"
[agents.capabilities]
database = true
journal = true
"""
# Read-only routes and their arguments. A route that a release does not have is skipped.
READS = {
    **dict.fromkeys(("whoami", "trust_list", "grant_list", "secrets_list", "spend_show"), {}),  # noqa: RUF024
    "task_list": {"limit": 99},
    "journal_read": {"journal": "notes", "limit": 99},
    "journal_list": {},
    "agents_caps": {"agent": "clerk"},
    **dict.fromkeys(("fleet_members", "deploy_rights"), {}),  # noqa: RUF024
}


def new_node(home, commit=None, *, with_python=False):
    """Return a node of `commit`, or of the work tree, with its agents in its home."""
    files = installed(commit) if commit else ROOT
    node = Node(home, python_of(commit) if commit else sys.executable)
    node.command("init")
    node.did = node.command("whoami")
    node.has_python = with_python and (files / "sandbox/runtimes/python").exists()
    shutil.copy(files / "examples/agents/echo.wasm", home)
    shutil.copy(files / "tests/agents/caller.wasm", home)
    if node.has_python:
        (home / "buyer.py").write_text(BUYER)
    (home / "runtime.toml").write_text(CONFIG + PYTHON_CONFIG * node.has_python)
    node.has_fleets = (files / "akshi_mesh/features/fleet").exists()
    node.has_belongings = node.has_python and (files / "akshi_mesh/features/workspace").exists()
    return node


def trust(node, other, name):
    rights = ("--allow", "a2a:*", "--allow", "journal:*", "--cap", "journal")
    node.command("trust", "add", other.did, "--name", name, *rights)


def dialling(node):
    """Return the arguments with which another node dials the running `node`."""
    return "--peer", f"{node.did}@{node.post('status')['listen']}"


def _work_with(alice, bob):
    with bob.running(*dialling(alice)):
        assert (bob.ask("alice/echo", "ping"), alice.ask("bob/echo", "pong")) == ("ping", "pong")
        for node, name in ((alice, "alice"), (bob, "bob")):
            node.post("journal_append", journal="notes", tag="note", text=f"of {name}")
            node.calls("self/clerk", ["journal.append", "note", f"of {name}'s clerk"])
        wait_for(lambda: len(alice.texts("notes") + alice.texts("clerk")) == 4)
        grant = bob.command("grant", "make", alice.did, "--allow", "a2a:echo")
    alice.command("grant", "use", "-", typed=grant)
    alice.command("grant", "make", bob.did, "--allow", "a2a:echo")


def add_agent(node, section):
    with (node.home / "runtime.toml").open("a") as file:
        file.write(section)


def deploy_guest(sender, version, *, to):
    """Pack the agent `guest` of the running `sender`, and return the command that deploys it."""
    file = sender.home.parent / f"guest-{version}.akshi"
    sender.command("agents", "pack", "guest", "--version", version, "--out", file)
    return "agents", "deploy", file, "--to", to


def _take_a_package(alice, bob):
    """Let bob deploy two versions of an agent, and deny it one permission."""
    alice.command("deploy", "allow", "bob", "--agent", "guest", "--cap=database", "--cap=journal")
    add_agent(bob, GUEST_CONFIG)
    with bob.running(*dialling(alice)):
        for version in ("1", "2"):
            bob.command(*deploy_guest(bob, version, to="alice"))
    alice.command("agents", "deny", "guest", "journal")


def _admit(alice, carol):
    line = alice.command("fleet", "invite", "--tag", "gpu")
    carol.command("join", "--name", "carol", typed=line)
    alice.command("trust", "add", "acme", "--tag", "gpu", "--allow", "a2a:echo")


def _park(alice):
    """Return the id of a parked task that waits for a reply."""
    task_id = alice.send("self/asker", "rain")
    wait_for(lambda: alice.post("agents_show", agent="asker")["tasks_parked"])
    return task_id


def _pay_once(alice, agent, text):
    """Begin a task that pays the baker and the grocer, and approve only the first."""
    task_id = alice.send(f"self/{agent}", text)
    alice.approve(alice.question(task_id, "baker"))
    alice.question(task_id, "grocer")
    return task_id


def charge_call(payee):
    # Unsorted and with spaces, because the first release hashed this exact text.
    cost = {"rail": "ledger", "amount_micros": 300_000, "payee": payee, "currency": "EUR"}
    return ["spend.charge", json.dumps(cost)]


def live(work, commit, *, with_python):
    """Build alice's history. Return her stopped node and the content of answers.json."""
    alice = new_node(work / "alice", commit, with_python=with_python)
    bob = new_node(work / "bob", commit)
    trust(alice, bob, "bob")
    trust(bob, alice, "alice")
    place = ("--endpoint", "https://api.example.com/v1", "--agent", "clerk", "--key", "file")
    alice.command("secrets", "set", "weather", *place, typed=SECRET)
    later = {}  # what only releases with fleets have
    if alice.has_fleets:
        alice.command("fleet", "init", "--name", "acme", "--node-name", "alice", "--no-broker")
    if alice.has_fleets and alice.has_python:
        (alice.home / "asker.py").write_text(ASKER)
        add_agent(alice, ASKER_CONFIG)
    if alice.has_belongings:
        belongings.write_folders(work)
        add_agent(alice, belongings.CONFIG)
    proxy = belongings.behind_proxy(alice) if alice.has_belongings else nullcontext()
    with proxy, alice.running("--listen", "127.0.0.1:0"):
        _work_with(alice, bob)
        if alice.has_fleets:
            _take_a_package(alice, bob)
            _admit(alice, new_node(work / "carol", commit))
        if alice.has_fleets and alice.has_python:
            later["parked"] = _park(alice)
        if alice.has_belongings:
            later["belongings"] = belongings.acquire(alice)
        table = ["database.execute", "CREATE TABLE birds (name TEXT)", "[]"]
        alice.calls(
            "self/clerk", table, ["database.execute", "INSERT INTO birds VALUES (?)", '["kite"]']
        )
        calls = [
            ["task.now"],
            ["journal.append", "paid", "once"],
            charge_call("baker"),
            charge_call("grocer"),
        ]
        unfinished = {"clerk": _pay_once(alice, "clerk", json.dumps(calls))}
        if alice.has_python:
            unfinished["buyer"] = _pay_once(alice, "buyer", "pay baker grocer")
        queued = alice.send("bob/echo", "when you are back")
        asked = {route: alice.api.post(f"/v1/{route}", json=body) for route, body in READS.items()}
        answers = {
            route: response.json()
            for route, response in asked.items()
            if response.status_code == 200
        }
    facts = {"unfinished": unfinished, "queued": queued, "answers": answers, **later}
    return alice, {"ended_ms": time.time_ns() // 1_000_000, **facts}


def _anonymous(member):
    is_left_out = (
        re.match(
            r"\.(/(home|desktop|laptop|server|replaced|guest|office|van|hq|depot))?/(cache|run)/",
            member.name,
        )
        or "reserve" in member.name
    )
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return None if is_left_out else member


def record_release(alice, facts, commit):
    folder = FIXTURES / commit
    folder.mkdir(exist_ok=True)
    drop_runtime(alice.home, commit)
    page = (installed(commit) / "docs/reference/runtime-toml.md").read_text()
    (folder / "reference.toml").write_text(re.search(r"```toml\n(.*?)```", page, re.DOTALL)[1])
    (folder / "answers.json").write_text(json.dumps(facts, indent=1) + "\n")
    with tarfile.open(folder / "home.tar.xz", "w:xz") as archive:
        archive.add(alice.home, ".", filter=_anonymous)
    made = alice.home.parent / "made"
    made.mkdir()
    alice.command("audit", "bundle", "--output", made / "bundle.tar.gz")
    task = ("--task", facts["unfinished"]["clerk"])
    alice.command("audit", "bundle", *task, "--output", made / "task.tar.gz")
    if alice.run("backup", "--help").returncode == 0:
        alice.with_passphrase("backup", made / "backup.akshi")
    for path in made.iterdir():
        shutil.copyfile(path, folder / path.name)


def record_database(alice):
    assert not (wal := alice.home / "node.db-wal").exists() or not wal.stat().st_size
    data = (alice.home / "node.db").read_bytes()
    number = int.from_bytes(data[60:64], "big")  # SQLite's user_version
    (FIXTURES / "formats").mkdir(exist_ok=True)
    file = FIXTURES / f"formats/{number}.db.xz"
    if not file.exists():  # the first release to write a format provides its fixture
        file.write_bytes(lzma.compress(data))


def record_devices(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = devices_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / devices_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    drop_runtime(work / "desktop", commit)
    with tarfile.open(FIXTURES / commit / devices_home.ARCHIVE, "w:xz") as archive:
        for name in ("desktop", "laptop", "data"):
            archive.add(work / name, f"./{name}", filter=_anonymous)


def record_assistant(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = assistant_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / assistant_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    drop_runtime(work / "home", commit)
    with tarfile.open(FIXTURES / commit / assistant_home.ARCHIVE, "w:xz") as archive:
        archive.add(work / "home", ".", filter=_anonymous)


def record_everyday(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = everyday_home.populate(work, commit)
    (FIXTURES / commit / everyday_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    drop_runtime(work / "home", commit)
    with tarfile.open(FIXTURES / commit / everyday_home.ARCHIVE, "w:xz") as archive:
        for name in ("home", "notes"):
            archive.add(work / name, f"./{name}", filter=_anonymous)


def record_copies(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = copies_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / copies_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    with tarfile.open(FIXTURES / commit / copies_home.ARCHIVE, "w:xz") as archive:
        for name in (*copies_home.HOMES, "drive"):
            archive.add(work / name, f"./{name}", filter=_anonymous)


def record_application(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = application_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / application_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    drop_runtime(work / "server", commit)
    with tarfile.open(FIXTURES / commit / application_home.ARCHIVE, "w:xz") as archive:
        for name in ("server", "laptop", "files"):
            archive.add(work / name, f"./{name}", filter=_anonymous)


def record_records(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = records_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / records_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    drop_runtime(work / "office", commit)
    with tarfile.open(FIXTURES / commit / records_home.ARCHIVE, "w:xz") as archive:
        for name in records_home.FOLDERS:
            archive.add(work / name, f"./{name}", filter=_anonymous)


def record_settings(work, commit):
    work.mkdir()
    facts = settings_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / settings_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    with tarfile.open(FIXTURES / commit / settings_home.ARCHIVE, "w:xz") as archive:
        for name in settings_home.HOMES:
            drop_runtime(work / name, commit)
            archive.add(work / name, f"./{name}", filter=_anonymous)


def record_sites(work, commit):
    work.mkdir()
    (FIXTURES / commit).mkdir(exist_ok=True)
    facts = sites_home.populate(work, commit) | {"ended_ms": time.time_ns() // 1_000_000}
    (FIXTURES / commit / sites_home.FACTS).write_text(json.dumps(facts, indent=1) + "\n")
    drop_runtime(work / "hq", commit)
    with tarfile.open(FIXTURES / commit / sites_home.ARCHIVE, "w:xz") as archive:
        for name in sites_home.FOLDERS:
            archive.add(work / name, f"./{name}", filter=_anonymous)


def main(commit, *flags):
    # Avoid the user's own temporary directory, whose path would end up in the fixtures.
    with tempfile.TemporaryDirectory(prefix="akshi-", dir="/tmp") as work:
        has_devices = (installed(commit) / "akshi_mesh/features/devices").exists()
        if flags in ((), ("--devices",)) and has_devices:
            record_devices(Path(work, "devices"), commit)
        has_channels = (installed(commit) / "akshi_mesh/features/channels").exists()
        if flags in ((), ("--assistant",)) and has_channels:
            record_assistant(Path(work, "assistant"), commit)
        has_first_run = any(installed(commit).glob("akshi_mesh/*/chat/first_run.py"))
        if flags in ((), ("--everyday",)) and has_first_run:
            record_everyday(Path(work, "everyday"), commit)
        has_copies = (installed(commit) / "akshi_mesh/features/backups/sealed.py").exists()
        if flags in ((), ("--copies",)) and has_copies:
            record_copies(Path(work, "copies"), commit)
        has_feed = (installed(commit) / "sync/journal/feed.py").exists()
        if flags in ((), ("--application",)) and has_feed:
            record_application(Path(work, "application"), commit)
        has_records = (installed(commit) / "sync/records").exists()
        if flags in ((), ("--records",)) and has_records:
            record_records(Path(work, "records"), commit)
        if flags in ((), ("--settings",)) and VERSIONS[commit] == "0.11.0":
            record_settings(Path(work, "settings"), commit)
        has_trees = (installed(commit) / "docs/spec/trees.md").exists()
        if flags in ((), ("--sites",)) and has_trees:
            record_sites(Path(work, "sites"), commit)
        if flags in ((), ("--home",), ("--database",)):
            alice, facts = live(Path(work), commit, with_python="--database" not in flags)
            record_database(alice)
        if flags in ((), ("--home",)):
            record_release(alice, facts, commit)


if __name__ == "__main__":
    main(*sys.argv[1:])
