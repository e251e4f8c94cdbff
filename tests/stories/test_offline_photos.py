"""Photos that were attached offline reach the office, and other laptops fetch what they open."""

import random
from contextlib import contextmanager

import pytest
from anyio.from_thread import start_blocking_portal

from akshi_mesh.client import File, connect
from testnet.clock import ShiftedClock
from testnet.fleet import wait_connected
from testnet.slow_path import SlowPath
from testnet.workload import LinkShape
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.world import Node, wait_until

pytestmark = pytest.mark.slow("extended")

WEEK_S = 7 * 86_400
SLOW = LinkShape(kbit_per_s=256, round_trip_s=0.1)
FAST = LinkShape(kbit_per_s=400_000, round_trip_s=0.01)


def photo(number):
    chance = random.Random(number)
    return chance.randbytes(chance.randint(2_000_000, 6_000_000))


def attach(node, number):
    with connect(home=node.home) as client:
        return client.records("orders").update(str(number), {"photo": File(photo(number))})


def is_intact(node, number, wait_s=0):
    with (
        connect(home=node.home) as client,
        client.records("orders").open(str(number), "photo", wait_s=wait_s) as file,
    ):
        return file.read() == photo(number)


def stored(node):
    return sum(path.is_file() for path in node.process.home.files_path.glob("*"))


@contextmanager
def slow_link(laptop, office):
    path = SlowPath(SLOW)
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(path.proxy(office.address)) as address,
    ):
        office.trust(laptop, "journal:orders", "a2a:echo", address=False)
        rights = ("--allow", "journal:orders")
        laptop.must("trust", "add", office.did, "--name", "office", "--address", address, *rights)
        yield path, lambda: (portal.call(path.cut), portal.call(path.heal))


@pytest.mark.parametrize(
    ("count", "rounds"), [(6, 1), pytest.param(300, 3, marks=pytest.mark.job("night"))]
)
def test_week_of_photos_arrives_through_cuts_and_kills(count, rounds):
    with world.directory() as directory:
        laptop = world.node(directory, "laptop")
        office = world.node(directory, "office", world.agent("echo", "echo"))
        clocks = [ShiftedClock(node.process) for node in (laptop, office)]
        with world.running(laptop, office):
            writes = []
            for number in range(count):
                writes.append(attach(laptop, number))
                for clock in clocks:
                    clock.shift(WEEK_S / count)
            with slow_link(laptop, office) as (path, cut):
                wait_until(
                    lambda: f"{count} files to fetch" in office.must("peers").out, "the list"
                )
                wait_until(lambda: path.carried_bytes > 50_000, "the start of a photo")
                assert "urgent" in laptop.must("task", "send", "office/echo", "urgent").out
                assert not stored(office)
                assert f"{count} files to send" in laptop.must("peers").out
                faults = [None, office, laptop] * rounds
                for step, victim in enumerate(faults, 1):
                    path.shape = LinkShape(min(FAST.kbit_per_s, count * 8_000), FAST.round_trip_s)
                    goal = step * count // (len(faults) + 2)
                    wait_until(lambda goal=goal: stored(office) >= goal, f"{goal} photos")
                    if victim is None:
                        cut()
                    else:
                        address = victim.address
                        victim.process.kill()
                        victim.start(listen=address)
                with connect(home=laptop.home) as client:
                    for write in writes:
                        assert client.wait_synced(write, "office", wait_s=world.WAIT_S)
            assert all(is_intact(office, number) for number in range(count))
            assert stored(office) == count


def test_on_demand_laptop_fetches_only_what_it_opens_while_the_author_is_off():
    with world.directory() as directory:
        ann, office, new = (world.node(directory, name) for name in ("ann", "office", "new"))
        with world.running(ann, office, new):
            for number in range(3):
                attach(ann, number)
            ann.trust(office, "journal:orders")
            office.trust(ann)
            wait_until(lambda: office.peer(ann.did)["offers"], "the offer")
            office.must("journal", "accept", "orders", "--files", "all")
            assert 'files = "all"' in office.process.config.read_text()
            wait_until(lambda: stored(office) == 3, "the photos")
            ann.process.stop()
            refused = new.join(office.must("invite").out, "--files", "on-demand")
            assert "--files needs" in refused.err
            line = office.must("invite", "--name", "new", "--allow", "journal:orders").out
            assert new.join(line, "--all-writers", "--files", "on-demand").code == 0
            wait_until(
                lambda: len(new.type("records", "list", "orders", "--json").objects) == 3, "orders"
            )
            assert not stored(new)
            assert is_intact(new, 1, world.WAIT_S)
            assert stored(new) == 1
            assert new.peer(office.did)["bytes_in"] < len(photo(1)) + 1_000_000


@needs_broker
def test_member_dials_its_keeper_through_a_broker_until_the_photos_are_there():
    members = {"hub": ["keeper"], "ann": ["field"], "bob": ["field"]}
    on_demand = '[[journals]]\nname = "orders"\nfiles = "on-demand"\n'
    config = {"hub": on_demand, "bob": on_demand}
    with (
        world.directory() as directory,
        running_fleet(directory, members, config=config, registrar="hub") as fleet,
    ):
        hub, ann, bob = map(Node, (fleet.registrar, *fleet.nodes.values()))
        for node in (hub, ann, bob):
            node.must("journal", "share", "orders", "--with", "@keeper")
        hub.must("trust", "add", "fleet", "--tag", "field", "--allow", "journal:orders")
        with connect(home=ann.home) as client:
            entry = client.append("orders", "roof", files=[File(photo(n)) for n in range(3)])
            assert client.wait_synced(entry, "@keeper", wait_s=world.WAIT_S, files=False)
        ann.process.stop()
        hub.process.config.write_text(hub.process.config.read_text().replace("on-demand", "all"))
        hub.must("reload")
        ann.start(listen="off")
        wait_connected(ann.process)
        wait_until(lambda: stored(hub) == 3, "the photos at the keeper")
        ann.process.stop()
        wait_until(lambda: "roof" in bob.must("journal", "read", "orders").out, "the entry")
        bob.start(listen="off")
        with connect(home=bob.home) as client, client.open(entry, 2, wait_s=world.WAIT_S) as file:
            assert file.read() == photo(2)
