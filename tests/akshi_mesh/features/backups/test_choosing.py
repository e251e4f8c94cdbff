"""A restore names the copy that the owner should use, wherever it is."""

import re
import shlex
import shutil
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups import choosing
from akshi_mesh.features.backups import sealed, store, survey
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from akshi_mesh.transport.streams.errors import StreamRefused
from bench.local_node import local_node
from identity.keys import Did
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.backups.sealed_parts import THIEF, deliver, part_maker, stored
from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world


@pytest.fixture
def directory(monkeypatch):
    with world.directory() as directory:
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "default"))
        yield directory


@pytest.mark.parametrize(
    ("is_folder", "absent"),
    [
        (False, ["difference"]),
        (False, ["difference", "label"]),
        (True, ["difference"]),
        (True, ["difference", "label"]),
        (True, ["full"]),
        (False, ["full", "label"]),
    ],
)
def test_partly_synced_copy_points_to_the_newest_whole_one(directory, is_folder, absent):
    root = directory / "cloud"
    part = part_maker(directory / "made")
    full = part()
    for number, base in enumerate([full, full, part() if "full" in absent else full]):
        deliver(root, [base, part(base=base.id)], number * DAY_MS, is_owners_folder=is_folder)
    newest, whole, _ = stored(root)
    for name in absent:
        (newest.path / name).unlink()
    with pytest.raises(sealed.InvalidCopy) as raised:
        choosing.copy_at(
            Session(Home(directory / "new"), None, False, wiring=wiring), root, ask_owner=False
        )
    assert raised.value.hint.endswith(f"{whole.path.name}")


def test_full_part_alone_is_used_with_a_warning_if_nothing_is_better(directory, capsys):
    part = part_maker(directory / "made")
    full = part()
    deliver(directory, [full, part(base=full.id)], DAY_MS)
    (stored(directory)[0].path / "difference").unlink()
    session = Session(Home(directory / "new"), None, False, wiring=wiring)
    assert choosing.copy_at(session, directory, ask_owner=False).parts[0].id == full.id
    assert "lacks its latest changes" in capsys.readouterr().err


@pytest.mark.slow("extended")
@pytest.mark.usefixtures("forked_packer")
def test_restore_names_the_newer_copy_of_a_linked_device_which_keeps_it(directory):
    server, laptop, pi = (world.node(directory, name) for name in ("server", "laptop", "pi"))
    with world.running(server, laptop, pi):
        code = add_device(pi, server).encode()
        add_device(pi, laptop)
        server.wait_linked(laptop)
        assert server.type("backup", "--automatic", "--yes", stdin=code).code == 0
        laptop.process.stop()
        server.must("journal", "append", "diary", "only pi has this")
        server.type("backup", "--now")
        server.process.kill()
        shutil.rmtree(server.home)
        device = Did.parse(server.did).public_key
        last = store.held_copies(Home(pi.home), device)[0]
        restore = ("restore", "--from", "server")
        assert "could not ask pi" in laptop.type(*restore, "--check", stdin=code).err

        laptop.start(listen=laptop.address.removeprefix("tcp://"))
        laptop.wait_linked(pi)
        told = laptop.type(*restore, "--yes", "--keep-access", stdin=code).err
        assert "pi has a newer copy" in told
        assert "is paused when it arrives" in told
        (directory / "laptop-server").rename(server.home)
        server.start()
        server.wait_linked(pi)
        server.type("backup", "--now")
        assert store.held_copies(Home(pi.home), device)[0].label.generation != last.label.generation
        store.prune(last.path.parent, last.received_ms + 29 * DAY_MS)
        assert last.path.name in pi.type(*restore, "--check", stdin=code).err


@pytest.mark.slow("processes")
@pytest.mark.usefixtures("forked_packer")
def test_printed_command_restores_the_last_complete_copy_on_its_holder(directory):
    notes = directory / "notes"
    notes.mkdir()
    server = world.node(directory, "server", world.agent("echo", "echo"))
    laptop = world.node(directory, "laptop")
    with world.running(server, laptop):
        server.must("agents", "allow", "echo", f"filesystem:{notes}", "--write")
        code = add_device(laptop, server).encode()
        server.wait_linked(laptop)
        assert server.type("backup", "--automatic", "--yes", stdin=code).code == 0
        (notes / "note.md").write_text("the afternoon's edit")
        server.must("backup", "--now")
        (notes / "note.md").unlink()
        server.type("backup", "--now")
        server.process.kill()
        world.wait_until(lambda: not laptop.is_linked(server.did), "the end of the link")
        newest = store.held_copies(Home(laptop.home), Did.parse(server.did).public_key)[0]
        store.prune(newest.path.parent, newest.received_ms + 365 * DAY_MS)

        told = laptop.type("restore", "--from", "server", "--yes", stdin=code).err
        home, *words = shlex.split(re.search(r"hint: akshi-node --home (.* restore .*)", told)[1])
        assert world.typed(home, *words, "--yes", stdin=code).code == 0
        assert (notes / "note.md").read_text() == "the afternoon's edit"


@pytest.mark.slow("processes")
@pytest.mark.usefixtures("forked_packer")
def test_dialog_pauses_a_task_that_was_sent_before_the_restore(directory):
    server = world.node(directory, "server", world.agent("echo", "echo"))
    laptop = world.node(directory, "laptop")
    with world.running(server, laptop):
        code = add_device(laptop, server)
        server.wait_linked(laptop)
        assert server.type("backup", "--automatic", "--yes", stdin=code.encode()).code == 0
        server.process.kill()
        shutil.rmtree(server.home)
        world.wait_until(lambda: not laptop.is_linked(server.did), "the end of the link")
        (task,) = laptop.must("task", "send", "server/echo", "once", "--no-wait", "--json").objects
        with Terminal("restore", "--from", "server", "--home", str(laptop.home)) as terminal:
            terminal.say("n", at="Was the device stolen")
            terminal.say(code, at="recovery code:")
            terminal.say("nothing", at="What have you withdrawn")
            terminal.say("", at="Pause the tasks")
            terminal.say("n", at="Start it now?")
            while terminal.read():
                pass
        (directory / "laptop-server").rename(server.home)
        server.start()
        world.wait_until(lambda: "may have run already" in server.must("status").err, "the pause")
        assert "later" in laptop.must("task", "send", "server/echo", "later").out
        server.must("task", "resume", task["id"])
        assert "once" in laptop.must("task", "watch", task["id"]).out


@pytest.mark.slow("processes")
@pytest.mark.job("processes")
async def test_peer_outside_the_group_is_not_told_about_copies(directory):
    holder = world.node(directory, "holder")
    trust = ("trust", "add", str(Did(THIEF.public_key)), "--name", "friend", "--allow", "a2a:*")
    await trio.to_thread.run_sync(holder.must, *trust)
    async with local_node(holder.process) as node:
        service = node.links.streams._services[survey.SERVICE]
        with pytest.raises(StreamRefused, match="devices of its group"):
            service.check(SimpleNamespace(peer=THIEF.public_key))
