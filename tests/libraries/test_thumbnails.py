"""The inspections' consumer stores Pillow's thumbnails, unattended and with labels on."""

import re
import shlex
import shutil

import pytest

from akshi_mesh.client import File
from akshi_mesh.features.schedule import operations as schedules
from tests.libraries.images import jpeg_size, noise_png
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("libraries")

EXAMPLE = world.ROOT / "examples/inspections"
(COMMANDS,) = re.findall(r"```sh\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.S)


def orders(node):
    return node.process.client.records("orders")


def thumbnail_size(node, order_id):
    wait_until(lambda: "thumbnail" in orders(node).get(order_id).files, "the thumbnail")
    return jpeg_size(orders(node).open(order_id, "thumbnail").read())


def test_bad_and_missing_photos_do_not_stop_the_others(monkeypatch):
    def consumer():
        return office.process.client.call(schedules.list_)[0]

    with world.directory() as directory:
        shutil.copytree(EXAMPLE / "thumbnails", directory / "thumbnails")
        monkeypatch.chdir(directory)
        on_demand = '[[journals]]\nname = "orders"\nfiles = "on-demand"\n'
        office = world.node(directory, "office", on_demand)
        ana = world.node(directory, "ana")
        with world.running(office, ana):
            line = office.must("invite", "--name", "ana", "--allow", "journal:orders").out
            ana.join(line, "--name", "office", "--all-writers", "--allow-erase")
            small = noise_png(640, 640)
            photos = {"deleted": small, "erased": small, "text": b"roof", "cut": small[:9_000]}
            for order_id, photo in (photos | {"large": noise_png(2_000, 1_000)}).items():
                orders(ana).update(order_id, {"photo": File(photo)})
            wait_until(lambda: orders(office).get("large"), "the orders")
            ana.process.stop()  # before the office has fetched any photo
            orders(office).delete("deleted")
            orders(office).erase("erased")
            orders(office).update("own", {"photo": File(small)})
            for command in COMMANDS.splitlines():
                office.must(*shlex.split(command.removesuffix("--home office"))[1:])
            assert thumbnail_size(office, "own") == (320, 320)
            wait_until(lambda: consumer().waits_for == "file", "the wait for Ana")

            ana.start()
            assert thumbnail_size(ana, "large") == (320, 160)
            wait_until(lambda: consumer().backlog == 0, "an empty backlog")
            assert (consumer().problem, consumer().set_aside) == ("", 0)
            done = {order.id: "thumbnail" in order.files for order in orders(office).list()}
            assert done == {"cut": False, "large": True, "own": True, "text": False}
            assert office.must("approvals", "list", "--json").objects == []
