"""Real devices hold each other's copies, and one command brings a dead device back."""

import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from akshi_mesh.features.backups import pieces
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.process.home import Home
from identity.files import load_node_key
from identity.recovery_code import recovery_key
from testnet.broker import mesh_broker, running_broker
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair_conversational
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.backups import packer_relay
from tests.akshi_mesh.features.backups.device_pair import (
    OTHER_CODE,
    add_assistant,
    group,
    held,
    kill,
    turn_on,
)
from tests.akshi_mesh.features.backups.sealed_parts import make_part
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device, recovery_code
from tests.brokers import needs_broker
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = [pytest.mark.slow("processes"), pytest.mark.usefixtures("forked_packer")]


def test_dead_device_comes_back_with_its_phone_and_all_that_it_knew(directory):
    notes = directory / "akshi-notes"
    with obedient_model() as model, fake_telegram() as api, group(directory, model.route) as mesh:
        server, laptop, phone = mesh.server, mesh.laptop, TelegramPhone(api)
        add_assistant(server, notes)
        assert "have no backup" in server.must("status").err
        pair_conversational(server, phone, "telegram", TOKEN, agent="assistant", api_url=api.url)
        assert "laptop has the copy" in turn_on(server, mesh.stdin).out
        phone.send("The password of the day is marzipan")
        phone.see("marzipan")
        server.process.client.ask("self/assistant", call("remember", fact="Ann likes quinces."))
        (notes / "shopping-list.md").write_text("- rhubarb\n")
        server.must("schedule", "add", "assistant", "Call Ada", "--at", "in 2h", "--remind")
        server.must("backup", "--now")

        for path in (laptop.home / "copies").rglob("*"):
            seen = os.fsencode(path) + (path.read_bytes() if path.is_file() else b"")
            for secret in (
                b"marzipan",
                b"quinces",
                b"rhubarb",
                b"shopping",
                b"Call Ada",
                b"SQLite",
            ):
                assert secret not in seen
        assert "still running" in laptop.type("restore", "--from", "server", "--yes").err
        assert laptop.type("restore", "--from", "server", "--check", stdin=mesh.stdin).code == 0
        assert not (directory / "laptop-server").exists()
        kill(server, laptop)
        shutil.rmtree(server.home)
        shutil.rmtree(notes)

        home = directory / "laptop-server"
        try:
            with Terminal("restore", "--from", "server", "--home", str(laptop.home)) as terminal:
                terminal.say("n", at="Was the device stolen")
                terminal.say(mesh.code, at="recovery code:")
                terminal.say("y", at="Do you still have the phone")
                terminal.see(str(notes))
                terminal.say("", at="Restore the folders there?")
                terminal.say("nothing", at="What have you withdrawn")
                terminal.say("", at="Pause the tasks")
                terminal.say("", at="Start it now?")
                terminal.see("starting the node")
                terminal.press("n\r")  # no service
                while terminal.read():
                    pass
                assert "renamed" not in str(terminal.rows)
            phone.send("Still there?")
            phone.see("Still there?")
            prompt = str(model.requests[-1])
            assert "marzipan" in prompt
            assert "quinces" in prompt
            assert (notes / "shopping-list.md").read_text() == "- rhubarb\n"
            assert "Call Ada" in world.typed(home, "schedule", "list").out
            world.wait_until(lambda: laptop.is_linked(server.did), "the restored server")
            assert "laptop has the copy" in world.typed(home, "backup", "--now").out
        finally:
            world.typed(home, "stop")


def test_removed_device_is_frozen_and_never_restored(directory):
    with group(directory) as mesh:
        server, laptop = mesh.server, mesh.laptop
        turn_on(server, mesh.stdin)
        kill(server, laptop)
        assert "--data-only" in laptop.type("restore", "--from", "server", stdin=mesh.stdin).err
        assert "restore --from server" in remove(laptop, mesh.code, "server", "--retired").err
        (copy,) = held(laptop)
        assert (copy["device"], copy["is_frozen"]) == ("server", True)
        for home, source in (
            (laptop.home, ("--from", "server")),
            (directory / "x", [copy["path"]]),
        ):
            refused = world.typed(home, "restore", *source, "--yes", stdin=mesh.stdin)
            assert (refused.code, "--data-only" in refused.err) == (3, True)
        assert laptop.type("backup", "--delete", "server").code == 2
        laptop.must("backup", "--delete", "server", "--yes")
        assert held(laptop) == []


def test_stolen_devices_data_is_recovered_from_a_copy_that_the_owner_chooses(directory):
    with obedient_model() as model, group(directory, model.route, model.route) as mesh:
        server, laptop = mesh.server, mesh.laptop
        add_assistant(server, directory / "notes")
        add_assistant(laptop, directory / "new-notes")
        (directory / "notes/list.md").write_text("- rhubarb\n")
        server.process.client.ask("self/assistant", call("remember", fact="Ann likes quinces."))
        turn_on(server, mesh.stdin)
        server.process.client.ask("self/assistant", call("remember", fact="Pay the thief."))
        server.must("backup", "--now")
        assert remove(laptop, mesh.code, "server", "--yes").code == 0
        unchosen = laptop.type("restore", "--from", "server", "--data-only", "--yes")
        assert "may be a thief's" in unchosen.err
        _, older = held(laptop)
        added = laptop.type("restore", older["path"], "--data-only", "--yes", stdin=mesh.stdin)
        assert "a newer copy arrived" in added.err
        facts = laptop.must("memory", "list").out
        assert ("quinces" in facts, "thief" in facts) == (True, False)
        assert (directory / "new-notes/list.md").read_text() == "- rhubarb\n"
        assert list((laptop.home / "cache").glob("backup-*")) == []


def test_holder_refuses_a_restricted_device_and_says_why(directory):
    with group(directory, "", "[backups]\nquota_mb = 0\n") as mesh:
        server, laptop = mesh.server, mesh.laptop
        assert "quota" in turn_on(server, mesh.stdin).err
        assert "quota" in server.must("status").err
        config = laptop.home / "runtime.toml"
        config.write_text(config.read_text().replace("quota_mb = 0", ""))
        laptop.must("reload")
        laptop.must("trust", "remove", "server", "--right", "inference:*")
        failed = server.type("backup", "--now")
        assert (failed.code, "unrestricted full devices" in failed.err) == (5, True)
        assert held(laptop) == []
        laptop.must("devices", "accept", "server")
        assert "does not count" in server.must("backup", "--now").err
        assert "no other machine has a copy" in server.must("status").err


def test_host_only_device_holds_copies_but_sends_none(directory):
    with group(directory, "", "", "--host-only") as mesh:
        turn_on(mesh.server, mesh.stdin)
        assert len(held(mesh.laptop)) == 1
        assert "--to FOLDER" in mesh.laptop.type("backup", "--automatic", "--yes").err


def test_holder_that_lost_its_copy_gets_it_again_on_the_next_link(directory):
    with group(directory) as mesh:
        turn_on(mesh.server, mesh.stdin)
        mesh.laptop.process.stop()
        shutil.rmtree(mesh.laptop.home / "copies")
        mesh.laptop.start(listen=mesh.laptop.address.removeprefix("tcp://"))
        world.wait_until(lambda: held(mesh.laptop), "the copy")


@pytest.mark.job("extended")
@pytest.mark.parametrize(
    ("victim", "step"),
    [("server", "server/copies/own/new-*"), ("server", "laptop/**/incoming/*"), ("laptop", "")],
)
def test_last_whole_copy_survives_a_kill(directory, victim, step, monkeypatch):
    monkeypatch.delenv(packer_relay.ADDRESS_VARIABLE)  # the packer must be the node's own child
    with group(directory) as mesh, ThreadPoolExecutor() as threads:
        server, laptop = mesh.server, mesh.laptop
        turn_on(server, mesh.stdin)
        (server.home / "encoders").mkdir()
        (server.home / "encoders/large").write_bytes(os.urandom(24 << 20))
        server.must("trust", "add", "laptop", "--approves")
        (server.home / "runtime.toml").touch()
        copying = threads.submit(server.type, "backup", "--now")
        while not any(directory.glob(step or "laptop/**/incoming/*")):
            assert not copying.done()
            threading.Event().wait(0.002)
        node = getattr(mesh, victim)
        node.process.kill()
        assert copying.result().code != 0
        assert len(held(laptop)) == 1
        assert laptop.type("restore", "--from", "server", "--check", stdin=mesh.stdin).code == 0
        node.start(listen=node.address.removeprefix("tcp://"))
        server.wait_linked(laptop)
        server.must("backup", "--now")
        assert held(laptop)[0]["size_bytes"] > 24 << 20
        assert not any(server.home.glob("copies/own/new-*"))


@needs_broker
def test_copies_pass_through_a_broker(directory):
    with running_broker(directory / "nats") as nats:
        server, laptop = (world.node(directory, name, mesh_broker(nats.url)) for name in "ab")
        with world.running(server, laptop):
            server.start(listen="off")
            laptop.start(listen="off")
            code = add_device(server, laptop)
            assert "b has the copy" in turn_on(server, code.encode()).out
            assert f"through {nats.url}" in server.must("peers").out


def test_node_without_a_group_copies_to_a_folder_and_founds_its_group_with_that_code(directory):
    server, laptop = (world.node(directory, name) for name in ("server", "laptop"))
    with world.running(server, laptop):
        assert server.type("backup", "--automatic", "--to", str(directory / "usb")).code == 2
        inside = server.type("backup", "--automatic", "--yes", "--to", str(server.home / "usb"))
        assert "inside the node's home" in inside.err
        assert not CopySettings.path_in(Home(server.home)).exists()
        code = recovery_code(turn_on(server, b"", "--to", str(directory / "usb")))
        assert "last copy" in server.must("status").out
        assert server.type("devices", "add", "laptop", stdin=OTHER_CODE.encode()).code == 2
        added = server.type("devices", "add", "laptop", "--own-name", "server", stdin=code.encode())
        assert recovery_code(added) is None
        assert "backup --automatic" in laptop.join(added.out, "--accept").err
        server.wait_linked(laptop)
        assert "laptop has the copy" in server.must("backup", "--now").out
        server.must("backup", "--off")
        assert "are off" in server.type("backup", "--now").err
        assert not (server.home / "copies/own").exists()
    restore = ("restore", str(directory / "usb"), "--keep-access", "--yes")
    assert world.typed(directory / "new", *restore, stdin=OTHER_CODE.encode()).code == 2
    assert not (directory / "new").exists()
    restored = world.typed(directory / "new", *restore, stdin=code.encode())
    assert restored.out.startswith(server.did), restored


def test_joining_another_group_stops_the_copies_until_its_code_is_entered(directory):
    server, laptop = (world.node(directory, name) for name in ("server", "laptop"))
    with world.running(server, laptop):
        turn_on(laptop, b"", "--to", str(directory / "usb"))
        added = server.must("devices", "add", "laptop", "--own-name", "server")
        assert "stopped making copies" in laptop.join(added.out, "--accept").err
        assert "another device group" in laptop.type("backup", "--now").err
        assert held(server) == []
        assert laptop.type("backup", "--automatic", "--yes", stdin=OTHER_CODE.encode()).code == 2
        assert "server has the copy" in turn_on(laptop, recovery_code(added).encode()).out


@pytest.mark.parametrize("forged", ["nothing", "permit", "no permit", "other device", "key"])
def test_copy_needs_the_owners_permit_for_the_key_inside(directory, forged):
    """Anyone can seal a copy to the owner's code, and sign it with a key of their own."""
    recovery = recovery_key(OTHER_CODE)
    home, other = (world.node(directory, name).process.home for name in ("home", "other"))
    signer = load_node_key((other if forged == "key" else home).path)
    permitted = load_node_key(other.path) if forged == "other device" else signer
    permit = CopyPermit.sign(signer if forged == "permit" else recovery, permitted.public_key, "a")
    if forged != "no permit":
        CopySettings(1, permit, "").save(home)
    (home.path / "backup.json").write_text('{"home": "/gone", "made_ms": 1}')
    names = ("security", "backup.json")
    entries = [
        entry for name in names for entry in pieces.entries_of(home.path / name, name, print)
    ]
    content = [piece for entry in entries for piece in pieces.pieces_of(entry)]
    make_part(directory / "copy/full", content, key=signer, recovery=recovery)
    restore = ("restore", str(directory / "copy"), "--keep-access", "--yes")
    done = world.typed(directory / "new", *restore, stdin=OTHER_CODE.encode())
    assert Home(directory / "new").exists == (forged == "nothing"), done
    assert ("invalid copy" in done.err) == (forged != "nothing")
