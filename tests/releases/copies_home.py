"""Homes with what release 0.8.0 introduced, and journals with a history.

    server     runs as a generation, and keeps sealed copies on the laptop and in `drive`. It has
               removed the start of the journal `readings`, and `inbox` triggers its agent `echo`.
    replaced   the server's home from before the generation
    laptop     holds the server's copies, and has every entry of `readings`
    guest      may only read `news`, and has a hole in the middle of `readings`
    drive      a folder with the server's copies

The newest copy has a full part and a difference. Tests get the homes with `unpack`.
"""

import json
import re
import shutil
from types import SimpleNamespace

import cbor2

from tests.releases.nodes import FIXTURES, Node, installed, python_of, unpack_home, wait_for

ARCHIVE = "copies.tar.xz"
FACTS = "copies.json"
HOMES = ("server", "replaced", "laptop", "guest")
LISTEN = ("--listen", "127.0.0.1:0")

BEFORE_HOLE = ["reading 1", "reading 2"]
IN_HOLE = ["reading 3", "reading 4", "reading 5"]
AFTER_HOLE = ["reading 6"]
DIARY = ["in the full part", "in the difference"]
_FOLDER_KEY = 3  # in security/copies.cbor


def append(node, journal, *texts):
    for text in texts:
        node.post("journal_append", journal=journal, tag="note", text=text)


def dialing(node):
    """Return the arguments for a node that only connects to the running `node`."""
    return "--listen", "off", "--peer", f"{node.post('whoami')}@{node.post('status')['listen']}"


def triggered_task(server):
    """Return the ID of the last task that the journal trigger started, if any."""
    (schedule,) = server.post("schedule_list")
    return schedule["task"]


def _write_journals(server, laptop, guest):
    allow = ("--allow", "journal:readings")
    server.command("trust", "add", guest.command("whoami"), "--name", "guest", *allow)
    allow = (*allow, "--allow", "journal:news")
    guest.command("trust", "add", server.post("whoami"), "--name", "server", *allow)
    append(server, "news", "headline")
    append(server, "readings", *BEFORE_HOLE)
    server.command("journal", "share", "news", "--with", "guest", "--read-only")
    server.command("journal", "share", "readings", "--devices")
    with guest.running(*dialing(server)):
        wait_for(lambda: guest.texts("news") and guest.texts("readings") == BEFORE_HOLE)
        append(guest, "news", "rumor")
    append(server, "readings", *IN_HOLE)
    wait_for(lambda: laptop.texts("readings") == BEFORE_HOLE + IN_HOLE)
    server.command("journal", "remove", "readings", "--yes")
    append(server, "readings", *AFTER_HOLE)
    with guest.running(*dialing(server)):
        wait_for(lambda: guest.texts("readings") == BEFORE_HOLE + AFTER_HOLE)


def _add_trigger(server):
    append(server, "inbox", "before the trigger")
    server.command("schedule", "add", "echo", "Look.", "--on-journal", "inbox", "--name", "watch")
    append(server, "inbox", "handled")
    server.answer(wait_for(lambda: triggered_task(server)))


def populate(work, commit):
    """Create the homes and `drive` in `work`, and return what the tests need to know."""
    server, replaced, laptop, guest = (Node(work / name, python_of(commit)) for name in HOMES)
    for node in (server, laptop, guest):
        node.command("init")
    shutil.copy(installed(commit) / "examples/agents/echo.wasm", server.home)
    config = '[[agents]]\nname = "echo"\nwasm_path = "echo.wasm"\n[[journals]]\nname = "inbox"\n'
    (server.home / "runtime.toml").write_text(config)
    (work / "drive").mkdir()
    with laptop.running(*LISTEN):
        with server.running(*LISTEN):
            address = ("--address", laptop.post("status")["listen"])
            added = laptop.run("devices", "add", "server", "--own-name", "laptop", *address)
            server.command("join", "--accept", typed=added.stdout)
            code = re.search(r"recovery code: (\S+)", added.stderr)[1]
            _write_journals(server, laptop, guest)
            _add_trigger(server)
        shutil.copytree(server.home, replaced.home, ignore=shutil.ignore_patterns("*.sock"))
        with server.running(*dialing(laptop)):
            server.command("backup", "--take-over", "--yes", typed=code)
            wait_for((laptop.home / "security/generations.cbor").exists)
            append(server, "diary", DIARY[0])
            server.command("backup", "--automatic", "--to", work / "drive", "--yes", typed=code)
            append(server, "diary", DIARY[1])
            server.command("backup", "--now")
            assert all(any(path.rglob("difference")) for path in (work / "drive", laptop.home))
            return {
                "recovery_code": code,
                "server": server.post("whoami"),
                "triggered_task": triggered_task(server),
                "backups_held": laptop.post("backups_held"),
            }


def unpack(release, work):
    """Unpack the fixture into `work`, and return its stopped nodes, `drive` and `facts`.

    The nodes run the working tree's code, with clocks that continue from the recording.
    """
    facts = json.loads((FIXTURES / release / FACTS).read_text())
    unpack_home(release, work, ARCHIVE)
    file = work / "server/security/copies.cbor"
    settings = cbor2.loads(file.read_bytes()) | {_FOLDER_KEY: str(work / "drive")}
    file.write_bytes(cbor2.dumps(settings, canonical=True))
    nodes = {name: Node(work / name, since_ms=facts["ended_ms"]) for name in HOMES}
    return SimpleNamespace(**nodes, drive=work / "drive", facts=facts)
