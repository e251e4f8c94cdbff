"""A fleet's three-server cluster loses two servers under load, and brokers never see plaintext."""

import base64
import os
import socket
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.transport.jetstream import mail_subject
from identity.keys import Did
from testnet import fleet as fleets
from testnet.broker import configured_broker
from testnet.cluster import running_cluster, work_through_failures
from testnet.fleet import wait_connected
from tests.brokers import needs_broker
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

SECRET = "marzipan-with-juniper-"


class Tap:
    """A recording TCP proxy between the nodes and a server."""

    def __init__(self, port, server_port):
        self.streams = []
        self._server_port = server_port
        self._listener = socket.create_server(("127.0.0.1", port))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                node, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(node,), daemon=True).start()

    def _serve(self, node):
        with (
            node,
            suppress(OSError),
            socket.create_connection(("127.0.0.1", self._server_port)) as server,
        ):
            back = threading.Thread(target=self._copy, args=(server, node), daemon=True)
            back.start()
            self._copy(node, server)
            back.join()

    def _copy(self, source, target):
        self.streams.append(stream := bytearray())
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65_536):
                stream += data
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def taps(monkeypatch):
    """Move each server of a fleet to another port, with a tap at the one that the nodes know."""
    made = []

    @contextmanager
    def tapped(config):
        listen = next(line for line in config.read_text().splitlines() if line.startswith("listen"))
        port = int(listen.rstrip('"').rpartition(":")[2])
        with configured_broker(config, "-p", "-1") as broker, ExitStack() as stack:
            made.append(Tap(port, int(broker.url.rpartition(":")[2])))
            stack.callback(made[-1].close)
            yield broker

    monkeypatch.setattr(fleets, "configured_broker", tapped)
    return made


def spellings(text):
    """Return `text` as it is, in hex, and in base64 at each of the three offsets."""
    plain = text.encode()
    return [plain, plain.hex().encode(), *(base64.b64encode(plain[n : n + 18]) for n in range(3))]


def files_of(fleet):
    folders = {Path(config).parent for config in fleet.configs}
    found = {}
    for folder, _, names in (step for top in folders for step in os.walk(top)):
        for path in (Path(folder, name) for name in names):
            with suppress(OSError):  # the server has just removed it
                found[path] = path.read_bytes()
    return found


def effects(worker):
    found, after = Counter(), None
    while True:
        page = worker.client.call(journals.read, "scribe", after=after, limit=1_000)
        found.update(entry["text"] for entry in page["entries"])
        if (after := page["after"]) is None:
            return found


def send_by_mail(fleet, text):
    """Post a task while the worker is away; return the servers' files while they hold it."""
    sender, worker = fleet.nodes["sender"], fleet.nodes["worker"]
    call, keys = (
        sender.client.call,
        [Did.parse(member.did).public_key for member in (sender, worker)],
    )
    letters = mail_subject(keys[1], sender=keys[0]).encode()
    worker.stop()
    task = call(tasks.send, "worker/scribe", text)["id"]
    world.wait_until(lambda: call(tasks.wait, task, wait_s=0)["delivery"] == "posted", "letter")
    stored = {}

    def is_on_disk():
        stored.update(files_of(fleet))
        return any(path.suffix == ".blk" and letters in data for path, data in stored.items())

    world.wait_until(is_on_disk, "letter in a file")
    worker.launch(listen="off")
    worker.wait_ready()
    wait_connected(worker, len(fleet.urls))
    world.wait_until(lambda: call(tasks.wait, task, wait_s=1)["final"], "result")
    return list(stored.values())


@needs_broker
def test_tasks_run_exactly_once_and_brokers_see_no_plaintext(taps):
    with world.directory() as directory, running_cluster(directory) as fleet:
        worker = fleet.nodes["worker"]
        stored = send_by_mail(fleet, f"{SECRET}by-mail")
        texts = [f"{SECRET}by-mail", *work_through_failures(fleet, SECRET)]
        world.wait_until(lambda: effects(worker).keys() >= set(texts), "all entries")
        assert effects(worker) == Counter(texts)
        traffic = [bytes(stream) for tap in taps for stream in tap.streams]
        seen = [*traffic, *stored, *files_of(fleet).values()]
    assert sum(stream.count(b"PUB akshi.link.") for stream in traffic) > len(texts) / 8
    assert not any(spelling in data for spelling in spellings(SECRET) for data in seen)
