"""An old machine that returns after a restore stands down, and can take over again."""

import json
import shutil
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.backups import operations
from akshi_mesh.features.backups.generations.exchange import GENERATION, SUPERSEDED
from akshi_mesh.features.backups.generations.files import (
    Generations,
    begin_generation,
    known_generations,
    sign_generation,
)
from akshi_mesh.features.devices import operations as devices
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.home import Home
from identity.device_records import DeviceRole, DeviceRoster, GroupDevice, SignedStatement
from identity.files import load_node_key
from identity.keys import Did
from identity.recovery_code import SECRET_BYTES, format_recovery_code, recovery_key
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair
from tests.akshi_mesh.features.devices.world import add_device, wait_trusting
from tests.forks import ForkedNode
from tests.promises import world
from tests.promises.raw_peer import RawPeer, fresh_key
from tests.promises.world import Node, wait_until

pytestmark = pytest.mark.slow("extended")

TAKE_OVER = "akshi-node backup --take-over"


@dataclass
class Group:
    """The stopped homes of a group of three, from which each test starts its own machines."""

    homes: Path
    code: str
    server: bytes
    addresses: dict[str, str]
    place: Path = Path()
    stack: ExitStack | None = None

    def machine(self, device, name=None):
        """Return a stopped machine with a copy of the home of `device`."""
        home = Home(self.place / (name or device))
        shutil.copytree(self.homes / device, home.path, ignore=shutil.ignore_patterns("*.sock"))
        node = Node(ForkedNode(name or device, home, home.config_path))
        self.stack.callback(node.process.stop)
        return node

    def restored(self, name, *also_earlier, device="server"):
        node = self.machine(device, name)
        key = load_node_key(node.home).public_key
        begin_generation(node.process.home, key, recovery_key(self.code), also_earlier)
        return node

    def start(self, node):
        """Start a device at the address that the others know."""
        node.start(listen=self.addresses[node.name])
        return node

    def known_by(self, node):
        return known_generations(node.process.home, self.server)

    def take_over(self, node, code=None):
        """Run `backup --take-over`, and return its exit code."""
        return node.type("backup", "--take-over", stdin=(code or self.code).encode()).code


@pytest.fixture(scope="module")
def template():
    with world.directory() as homes:
        server = world.node(homes, "server", world.agent("echo", "echo"))
        laptop, desktop = world.node(homes, "laptop"), world.node(homes, "desktop")
        nodes = (server, laptop, desktop)
        with world.running(*nodes):  # which reserves their ports
            code = add_device(server, laptop)
            add_device(server, desktop)
            wait_trusting(laptop, server, desktop)
            laptop.wait_linked(desktop)
            addresses = {node.name: node.address for node in nodes}
            for node in nodes:
                node.process.stop()
            # A device does not dial the loopback addresses that other devices publish.
            peers = [f"{node.did}@{node.address}" for node in (laptop, desktop)]
            with server.process.config.open("a") as config:
                config.write(f"[mesh]\npeers = {json.dumps(peers)}\n")
            yield Group(homes, code, Did.parse(server.did).public_key, addresses)


@pytest.fixture
def group(template):
    with world.directory() as place, ExitStack() as stack:
        yield replace(template, place=place, stack=stack)


def informed_laptop(group):
    """Return a running laptop, and the restored server that it is linked to."""
    laptop = group.start(group.machine("laptop"))
    new = group.restored("new")
    new.start()
    wait_until(lambda: group.known_by(laptop), "generation at the laptop")
    laptop.wait_linked(new)
    return laptop, new


def return_and_stand_down(old, listen="127.0.0.1:0"):
    old.process.launch(listen=listen)  # it may never become ready
    wait_stood_down(old)


def wait_stood_down(node):
    assert TAKE_OVER in node.wait_event("node.stood_down")["hint"]
    wait_until(lambda: node.process.has_ended, f"exit of {node.name}")


def stored_by(node):
    return b"".join(path.read_bytes() for path in node.home.glob("node.db*"))


def warnings_of(node):
    return " ".join(node.process.client.call(node_api.status)["warnings"])


def generation_findings(node):
    (report,) = node.type("doctor", "--json").objects
    return [found for found in report["findings"] if found["what"] == "generation"]


def test_old_machine_stands_down_without_disturbing_the_new_one(group):
    laptop, new = informed_laptop(group)
    downs = len(laptop.events("link.down"))
    old = group.machine("server")
    return_and_stand_down(old)

    assert old.process.process.returncode == 3  # the systemd unit does not restart it
    assert laptop.ask("server/echo", "hi")["state"] == "TASK_STATE_COMPLETED"
    assert len(laptop.events("link.down")) == downs
    assert not laptop.events("peer.key_shared")
    assert not new.events("node.key_shared")

    for command in (("status",), ("chat", "echo"), ("run", "--listen", "off")):
        refused = old.type(*command, stdin=b"hi\n")
        assert refused.code == (3 if command[0] == "run" else 4), refused
        assert "stood down" in refused.err
        assert TAKE_OVER in refused.err
    (finding,) = generation_findings(old)
    assert finding["ok"]
    assert finding["is_warning"]
    assert Generations.load(old.process.home).own is None


@pytest.mark.parametrize("dialer", ["old machine", "device"])
def test_old_machine_gets_no_queued_task_while_the_new_one_is_off(group, dialer):
    laptop, new = informed_laptop(group)
    new.process.stop()
    laptop.start(listen="off" if dialer == "device" else group.addresses["laptop"])
    queued = laptop.process.client.call(tasks.send, "server/echo", "only for the new one")
    old = group.machine("server")
    return_and_stand_down(old, group.addresses["server"] if dialer == "device" else "off")

    assert b"only for the new one" not in stored_by(old)
    new.start(listen=group.addresses["server"])
    done = laptop.process.client.call(tasks.wait, queued["id"], wait_s=world.WAIT_S)
    assert done["state"] == "TASK_STATE_COMPLETED"
    assert b"only for the new one" in stored_by(new)


def test_running_old_machine_stops_polling_when_the_new_one_appears(group):
    laptop = group.start(group.machine("laptop"))
    old = group.start(group.machine("server"))
    with fake_telegram() as telegram:
        phone = TelegramPhone(telegram)
        pair(old, phone, agent="echo")
        laptop.wait_linked(old)
        new = group.restored("new")
        new.start()
        wait_stood_down(old)
    laptop.wait_linked(new)
    assert not laptop.events("peer.key_shared")


def test_device_passes_the_generation_on_to_one_that_never_met_the_new_machine(group):
    laptop, new = informed_laptop(group)
    new.process.stop()
    desktop = group.start(group.machine("desktop"))
    wait_until(lambda: group.known_by(desktop), "generation at the desktop")
    laptop.process.stop()
    return_and_stand_down(group.machine("server"))


def test_two_restored_devices_link_although_each_waits_for_the_hello_of_the_other(group):
    new = group.restored("new")
    laptop = group.start(group.restored("laptop", device="laptop"))
    new.start()
    laptop.wait_event("generation.learned")
    new.wait_event("generation.learned")
    group.start(laptop)
    assert laptop.ask("server/echo", "hi")["state"] == "TASK_STATE_COMPLETED"


def test_take_over_revives_a_machine_that_stood_down_but_only_with_the_code(group):
    laptop, new = informed_laptop(group)
    old = group.machine("server")
    return_and_stand_down(old)
    assert group.take_over(old, format_recovery_code(bytes(SECRET_BYTES))) == 2
    assert old.type("status").code == 4

    assert group.take_over(old) == 0
    old.start()
    wait_stood_down(new)
    assert laptop.ask("server/echo", "hi")["state"] == "TASK_STATE_COMPLETED"
    assert not laptop.events("peer.key_shared")


def test_conflict_stops_neither_machine_until_one_takes_over(group):
    laptop, first = informed_laptop(group)
    second = group.restored("second")
    second.start()
    for node in (first, second):
        wait_until(lambda node=node: TAKE_OVER in warnings_of(node), f"warning of {node.name}")
    laptop.wait_event("peer.key_shared")
    assert generation_findings(first)[0]["is_warning"]

    # The machine that the laptop refuses as a duplicate is the one that takes over.
    probe = laptop.process.client.call(tasks.send, "server/echo", "who has the link")
    laptop.process.client.call(tasks.wait, probe["id"], wait_s=world.WAIT_S)
    is_first_linked = b"who has the link" in stored_by(first)
    winner, loser = (second, first) if is_first_linked else (first, second)
    assert group.take_over(winner) == 0
    wait_stood_down(loser)
    assert TAKE_OVER not in warnings_of(winner)
    assert laptop.ask("server/echo", "hi")["state"] == "TASK_STATE_COMPLETED"
    assert not laptop.peer(winner.did)["why"]


@pytest.mark.job("processes")
def test_records_that_are_forged_foreign_or_older_change_nothing(group):
    recovery = recovery_key(group.code)
    older = sign_generation(group.server, recovery, ())
    new = group.restored("new", older.id)
    new.start()
    before = Generations.load(new.process.home)
    newer = sign_generation(group.server, recovery, group.known_by(new))
    for_laptop = sign_generation(fresh_key().public_key, recovery, group.known_by(new))
    forged = [
        replace(older, earlier=group.known_by(new)[1:]),
        replace(for_laptop, device=group.server),
        sign_generation(group.server, fresh_key(), group.known_by(new)),
        sign_generation(group.server, load_node_key(new.home), group.known_by(new)),
    ]
    for record in (*forged, older, before.own, for_laptop):
        with pytest.raises(ControlError):
            new.process.client.call(operations.take_over, record.encode())

    with RawPeer.at(new, load_node_key(group.homes / "laptop")) as peer:
        for record in (*forged, older, before.own, for_laptop):
            peer.send(GENERATION, record.encode())
        new.wait_event("generation.learned")
        assert Generations.load(new.process.home) == replace(before, known=(for_laptop,))
        peer.send(GENERATION, newer.encode())
        wait_stood_down(new)
    assert Generations.load(new.process.home).own == before.own


@pytest.mark.job("processes")
def test_machine_that_claims_a_forged_generation_gets_no_link(group):
    laptop, new = informed_laptop(group)
    impostor = group.machine("server", "impostor")
    begin_generation(impostor.process.home, group.server, fresh_key(), group.known_by(new))
    return_and_stand_down(impostor)
    laptop.wait_event("envelope.refused", why=SUPERSEDED)
    assert group.known_by(laptop) == group.known_by(new)


def test_generation_of_a_node_without_a_group_counts_once_the_group_exists(group):
    server, laptop = world.node(group.place, "a"), world.node(group.place, "b")
    with world.running(server, laptop):
        assert group.take_over(server) == 3
        server.process.stop()
        key = load_node_key(server.home).public_key
        recovery = recovery_key(group.code)
        begin_generation(server.process.home, key, recovery, ())
        server.start(listen=server.address)
        founder = GroupDevice(key, "a", DeviceRole.FULL, key, 0)
        roster = SignedStatement.sign(DeviceRoster((founder,)), recovery.public_key, recovery)
        server.process.client.call(devices.create, str(recovery.did), roster.encode())
        add_device(server, laptop)
        wait_until(lambda: known_generations(laptop.process.home, key), "generation at b")
        laptop.wait_linked(server)


def test_group_without_a_restore_stores_no_generation(template):
    assert not list(template.homes.glob("*/security/generations*"))
