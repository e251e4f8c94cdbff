"""A restored node works again after one answer or one flag, and its hold fails no task."""

import shutil

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.backups.conftest import directory, forked_packer, run  # noqa: F401
from tests.akshi_mesh.features.backups.device_pair import kill, turn_on
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device, trusted_by
from tests.promises import world

pytestmark = [pytest.mark.slow("extended"), pytest.mark.usefixtures("run", "forked_packer")]

ECHO = world.agent("echo", "echo")
QUESTION = "What have you withdrawn"


def attach_photo(node):
    photo = node.home.parent / "roof.jpg"
    photo.write_bytes(b"a roof")
    return node.must("journal", "append", "notes", "roof", "--file", str(photo)).out.strip()


def saved_photo(node, entry_id):
    saved = node.home.parent / "saved.jpg"
    node.must("journal", "save", "notes", entry_id, "--output", str(saved))
    return saved.read_bytes()


def send(node, target):
    return node.process.client.call(tasks.send, target, "hello")["id"]


def answer_to(node, task_id):
    return node.process.client.call(tasks.wait, task_id, wait_s=world.WAIT_S)["text"]


def lose(node):
    node.process.stop()
    shutil.rmtree(node.home)


def test_field_laptop_works_offline_at_once_and_syncs_after_the_answer(directory):  # noqa: F811
    office, laptop, former = (
        world.node(directory, name, ECHO) for name in ("office", "laptop", "former")
    )
    with world.running(office, laptop, former):
        for other in (office, former):
            laptop.trust(other, "a2a:echo", "journal:notes")
            other.trust(laptop, "a2a:echo", "journal:notes")
        address = laptop.address
        entry_id = attach_photo(laptop)
        laptop.must("backup", str(directory / "backup"))
        laptop.must("trust", "remove", "former")
        lose(laptop)

        laptop.must("restore", str(directory / "backup"))
        laptop.start(listen=address)
        assert saved_photo(laptop, entry_id) == b"a roof"
        assert laptop.ask("self/echo", "offline")["text"] == "offline"
        laptop.must("journal", "append", "notes", "written on hold")
        outgoing, incoming = send(laptop, "office/echo"), send(office, "laptop/echo")
        assert former.type("peers", "ping", "laptop").code

        laptop.must("trust", "confirm", "--except", "peer:former")
        assert answer_to(laptop, outgoing) == answer_to(office, incoming) == "hello"
        read = ("journal", "read", "notes")
        world.wait_until(lambda: "written on hold" in office.must(*read).out, "the new entry")
        assert former.type("peers", "ping", "laptop").code
        assert "written on hold" not in former.must(*read).out


def test_device_takes_the_current_roster_from_the_device_that_restores_it(directory):  # noqa: F811
    server, laptop, stolen = (
        world.node(directory, name, ECHO) for name in ("server", "laptop", "stolen")
    )
    restored = world.node(directory, "laptop-server")
    shutil.rmtree(restored.home)
    with world.running(server, laptop, stolen):
        code = add_device(server, laptop)
        add_device(server, stolen)
        stolen.wait_linked(laptop)
        entry_id = attach_photo(server)
        server.must("journal", "share", "notes", "--devices")
        read = ("journal", "read", "notes")
        world.wait_until(lambda: "roof" in stolen.type(*read).out, "the shared journal")
        turn_on(server, code.encode())
        address = server.address
        kill(server, laptop)
        stolen.must("journal", "append", "notes", "before the theft")
        world.wait_until(lambda: "before the theft" in laptop.type(*read).out, "its last entry")
        stolen.process.stop()
        assert remove(laptop, code, "stolen", "--yes").code == 0
        laptop.process.stop()  # so only the restore can tell of the removal

        with Terminal("restore", "--from", "server", "--home", str(laptop.home)) as terminal:
            terminal.say("n", at="Was the device stolen")
            terminal.say(code, at="recovery code:")
            terminal.see("stolen is no longer one of your devices")
            terminal.say("nothing", at=QUESTION)
            terminal.say("", at="Pause the tasks")
            terminal.say("n", at="Start it now?")
            while terminal.read():
                pass
        try:
            restored.start(listen=address)
            stolen.start()
            assert stolen.type("peers", "ping", "server").code
            assert trusted_by(restored).keys() == {"laptop"}
            assert saved_photo(restored, entry_id) == b"a roof"
            waiting = send(restored, "laptop/echo")
            laptop.start()
            assert answer_to(restored, waiting) == "hello"
            world.wait_until(lambda: "before the theft" in restored.must(*read).out, "that entry")
        finally:
            restored.process.stop()


def test_script_restores_a_fleet_member_with_the_current_revocations(directory):  # noqa: F811
    hq, worker, revoked = (
        world.node(directory, name, ECHO) for name in ("hq", "worker", "revoked")
    )
    with world.running(hq, worker, revoked):
        hq.must("fleet", "init", "--no-broker")
        line = hq.must("fleet", "invite", "--uses", "2").out
        for node in (worker, revoked):
            assert node.join(line, "--name", node.name).code == 0
        (fleet,) = hq.must("fleet", "status", "--json").objects
        worker.must("trust", "add", fleet["fleet"], "--tag", "*", "--allow", "a2a:echo")
        revoked.trust(worker)
        assert revoked.ask("worker/echo", "hello")["text"] == "hello"
        address = worker.address
        entry_id = attach_photo(worker)
        worker.must("backup", str(directory / "backup"))
        lose(worker)
        revoked.process.stop()
        hq.must("fleet", "revoke", "revoked")

        worker.must("restore", str(directory / "backup"), "--keep-access")
        registrar_address = hq.address
        hq.process.stop()  # so only the restore can have fetched the revocations
        worker.start(listen=address)
        revoked.start()
        assert revoked.type("peers", "ping", "worker").code
        assert saved_photo(worker, entry_id) == b"a roof"
        hq.start(listen=registrar_address)
        assert hq.ask("worker/echo", "hello")["text"] == "hello"

        hq.process.stop()
        lose(worker)
        alone = worker.must("restore", str(directory / "backup"), "--keep-access")
        assert "could not fetch the fleet's revocations" in alone.err
        assert not worker.process.home.hold_path.exists()
