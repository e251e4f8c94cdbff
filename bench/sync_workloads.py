"""``python sync_workloads.py WORKLOAD DIRECTORY``: print the cost of one journal sync workload.

`sync_costs.py` runs this file with the interpreters of two releases, so it imports nothing from
`bench`, and uses only what both releases have. Journal engines exchange messages directly, in
virtual time. A link's handshake, framing and keepalives are not counted. They are the same in both
releases, and would only bring the ratios closer to 1.
"""

import dataclasses
import random
import shutil
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from identity.envelope import NETWORK, Author
from identity.keys import SigningKey
from sync.clock import Moment
from sync.journal import messages
from sync.journal.engine import JournalEngine
from sync.journal.messages import Effect, Received, SendSync
from sync.journal.store import JournalStore
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.view import JournalView
from sync.journal.writer import JournalWriter
from sync.messages import LinkDown, LinkUp
from sync.storage.database import MEMORY, Database

if TYPE_CHECKING:
    from sync.journal.tree.links import TreeLinks

JOURNAL: Final = "readings"
START_MS: Final = 1_700_000_000_000
DAY_S: Final = 86_400
CATCH_UP_ENTRIES: Final = 100_000
LOGS: Final = 40_000
STATIONS: Final = 50
STAR_MINUTES: Final = 60
MESSAGE_S: Final = 0.0005  # virtual time per message, which renews the engines' rate limits


class _Site:
    """One node, which is also its own `Policy`. It admits only the authors that it is linked to."""

    def __init__(self, number: int, path: str = MEMORY) -> None:
        key = SigningKey.from_seed(number.to_bytes(32))
        self.id = key.public_key
        self.random = random.Random(number)
        self.author = Author(key, network=NETWORK, nonce=lambda: self.random.randbytes(16))
        self.database = Database.open(path, schemas=JOURNALS_SCHEMA)
        self.peers: set[bytes] = set()

    def start(self, now: Moment) -> None:
        self.engine = JournalEngine(
            JournalStore(self.database, network=NETWORK),
            me=self.id,
            network=NETWORK,
            run=random.randbytes(16),
            policy=self,
            authors=lambda _key: self.author,
            random=self.random,
            now=now,
        )

    def take_position(self, links: TreeLinks) -> None:
        self.engine.trees.use(lambda _journal: links, lambda _journal: True)

    def write(self, texts: list[str], now: Moment) -> list[Effect]:
        with self.database.transaction():
            self.engine.append_batch(JOURNAL, self.id, tag="n", texts=texts, originator="", now=now)
            return self.engine.flush(now)

    def count(self) -> int:
        return JournalView(self.database).counts(JOURNAL)["entries"]

    def mesh_journals(self) -> list[str]:
        return [JOURNAL]

    def may_sync(self, peer: bytes, journal: str) -> bool:
        return self.author_admitted(journal, peer)

    def author_admitted(self, journal: str, node: bytes) -> bool:
        return journal == JOURNAL and node in self.peers

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:  # noqa: ARG002 - fixed signature
        return False

    def is_barred(self, journal: str, node: bytes) -> bool:  # noqa: ARG002 - fixed signature
        return False

    def may_erase(self, journal: str, node: bytes, *, is_member: bool) -> bool:  # noqa: ARG002 - fixed signature
        return True

    def sponsor_of(self, peer: bytes) -> bytes:
        return peer


def _link_events(peer: bytes) -> list[Any]:
    """Return the events of a new link between two nodes of the same release."""
    events = [LinkUp(peer)]
    # Without this event, a release up to 0.11 treats its peer as one without any feature.
    if supports := getattr(messages, "PeerSupports", None):
        features = [True] * (len(dataclasses.fields(supports)) - 1)
        events.append(supports(peer, *features))
    return events


class _VirtualMesh:
    """Starts some sites, and delivers their messages."""

    def __init__(self, sites: Iterable[_Site]) -> None:
        self.now_s = 0.0
        self.sent_bytes = 0
        self._sites = {site.id: site for site in sites}
        self._queue: deque[tuple[bytes, SendSync]] = deque()
        for site in self._sites.values():
            site.start(self.now)

    @property
    def now(self) -> Moment:
        return Moment(self.now_s, START_MS + int(1000 * self.now_s))

    def send(self, sender: _Site, effects: Iterable[Effect]) -> None:
        self._queue.extend((sender.id, found) for found in effects if isinstance(found, SendSync))

    def link(self, first: _Site, second: _Site) -> None:
        for site, peer in ((first, second), (second, first)):
            site.peers.add(peer.id)
            with site.database.transaction():
                for event in _link_events(peer.id):
                    self.send(site, site.engine.handle(event, self.now))

    def invite(self, inviter: _Site, invited: _Site) -> None:
        """Pair two sites as `invite` and `join` do, and leave them disconnected."""
        if hasattr(inviter.engine, "trees"):  # before that, an invited link was like any other
            from sync.journal.tree.links import TreeLinks

            below = frozenset([invited.id])
            above = frozenset([inviter.id])
            inviter.take_position(TreeLinks(None, below, below, names={invited.id: "north"}))
            invited.take_position(TreeLinks(inviter.id, peers=above, names={inviter.id: "hq"}))
        self.link(inviter, invited)
        self.run(15)
        for site, peer in ((inviter, invited), (invited, inviter)):
            if hasattr(site.engine, "trees"):
                assert site.engine.trees.is_tree_link(JOURNAL, peer.id), "there is no tree"
            with site.database.transaction():
                site.engine.handle(LinkDown(peer.id), self.now)

    def run(self, seconds: float) -> None:
        """Deliver all messages, and run the engines' timers for `seconds`."""
        end_s = self.now_s + seconds
        while True:
            while self._queue:
                sender, message = self._queue.popleft()
                self.sent_bytes += len(message.body)
                self.now_s += MESSAGE_S
                site = self._sites[message.peer]
                with site.database.transaction():
                    self.send(site, site.engine.handle(Received(sender, message.body), self.now))
            site = min(self._sites.values(), key=lambda site: site.engine.deadline)
            if site.engine.deadline > end_s:
                break
            self.now_s = max(self.now_s, site.engine.deadline)
            with site.database.transaction():
                self.send(site, site.engine.wake(self.now))
        self.now_s = max(self.now_s, end_s)


def metered_day(_directory: Path, *, is_invited: bool = False) -> float:
    """Return the bytes of a day on an idle metered link, including its first comparison."""
    station = _Site(1)
    base = _Site(2)
    mesh = _VirtualMesh([station, base])
    if is_invited:
        mesh.invite(base, station)
        mesh.sent_bytes = 0
    for site, peer in ((station, base), (base, station)):
        site.engine.metering.peers[peer.id] = True
        site.write(["the only entry"], mesh.now)
    mesh.link(station, base)
    mesh.run(DAY_S)
    assert station.count() == base.count() == 2, "the sync stalled"
    return mesh.sent_bytes


def catch_up(_directory: Path, *, is_invited: bool = False) -> float:
    """Return both sides' CPU microseconds for each entry that an empty node fetches."""
    writer = _Site(1)
    reader = _Site(2)
    mesh = _VirtualMesh([writer, reader])
    if is_invited:  # the writer is below, because its upstream has more to track
        mesh.invite(reader, writer)
    for _ in range(CATCH_UP_ENTRIES // 100):
        writer.write(["x" * 100] * 100, mesh.now)
    began_s = time.process_time()
    mesh.link(writer, reader)
    mesh.run(15)
    cpu_s = time.process_time() - began_s
    assert reader.count() == CATCH_UP_ENTRIES, "the sync stalled"
    return 1e6 * cpu_s / CATCH_UP_ENTRIES


def restart(directory: Path) -> float:
    """Return the CPU milliseconds for two nodes with many logs to start, and sync one entry."""
    template = directory / "logs.db"
    if not template.exists():
        _write_logs(_Site(1, str(template)))
    station, base = (
        _Site(number, shutil.copy(template, str(directory / f"{number}.db"))) for number in (1, 2)
    )
    began_s = time.process_time()
    mesh = _VirtualMesh([station, base])
    station.write(["after the restart"], mesh.now)
    mesh.link(station, base)
    mesh.run(15)
    cpu_s = time.process_time() - began_s
    assert base.count() == LOGS + 1, "the sync stalled"
    for site in (station, base):
        site.database.close()
    return 1e3 * cpu_s


def _write_logs(site: _Site) -> None:
    store = JournalStore(site.database, network=NETWORK)
    with site.database.transaction():
        for number in range(LOGS):
            now = Moment(0.0, START_MS - LOGS + number)
            writer = JournalWriter(
                store,
                run=site.random.randbytes(16),
                authors=lambda _key: site.author,
                random=site.random,
                now=now,
                quota_mb=1,
            )
            writer.append(JOURNAL, site.id, tag="n", text="1.0", originator="", now=now)
            list(writer.seal(now))
    site.database.close()


def star(_directory: Path, *, is_acknowledged: bool = True) -> float:
    """Return the bytes per station and minute, if each station writes once a minute."""
    hub, *stations = (_Site(number) for number in range(1 + STATIONS))
    mesh = _VirtualMesh([hub, *stations])
    for station in stations:
        if is_acknowledged and hasattr(station.engine.store, "differences"):
            with station.database.transaction():
                station.engine.store.differences.set_own_writers_only(JOURNAL, is_set=True)
        mesh.link(hub, station)
    for minute in range(2 + STAR_MINUTES):
        if minute == 2:  # the stations have refused each other, which happens once per link
            mesh.sent_bytes = 0
        for station in stations:
            mesh.send(station, station.write(["2.3"], mesh.now))
            mesh.run(60 / STATIONS)
    assert hub.count() == STATIONS * (2 + STAR_MINUTES), "the sync stalled"
    return mesh.sent_bytes / STATIONS / STAR_MINUTES


WORKLOADS: Final[dict[str, Callable[[Path], float]]] = {
    "metered_day": metered_day,
    "catch_up": catch_up,
    "invited_metered_day": partial(metered_day, is_invited=True),
    "invited_catch_up": partial(catch_up, is_invited=True),
    "restart": restart,
    "star": star,
    "unacknowledged_star": partial(star, is_acknowledged=False),
}

if __name__ == "__main__":
    random.seed(0)
    print(WORKLOADS[sys.argv[1]](Path(sys.argv[2])))
