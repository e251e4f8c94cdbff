"""Let each node's user run keyed jobs, and run them all again after each restore.

A job adds to two counters, or appends two entries. Users also count the stock of the second
counter. The keys, the marks, the plans and the corrections are the real code. This module stands
in for `RecordService`, and checks the outcome from what the users meant.
"""

import json
from collections import Counter, defaultdict
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal.idempotency import hash_key
from akshi_mesh.features.journal.writes import JournalWrites, NewEntry
from akshi_mesh.features.records.key_marks import KeyMarks
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry, EntryPlace, LogName
from sync.journal.tables.writes import finish_check, next_check
from sync.records.changes import checked_operations, checked_values
from sync.records.index import RecordIndex, finish
from sync.records.repeats import plan_corrections
from sync.records.schema import RECORDS_SCHEMA
from sync.records.writing import ChangeRequest, plan_writes
from testnet.world import stored
from testnet.world.faults import Plan
from testnet.world.oracle import PromiseBroken
from testnet.world.process import Process
from testnet.world.site import ORDERS, READINGS, Site
from testnet.world.world import CALM_S, POLL_S, RunReport, World

PLAN = Plan(
    "restores", crash_kind=("backup", "backup", "power"), crashes=12, drops=3, works=0, notes=0
)
SOLD = "sold"  # only ever added to
STOCK = "stock"  # also counted
JOBS_PER_NODE = 8
STOCK_TAKES = 2
TURN_S = 1.0  # Maximum time between two actions of a user.


class KeyedJob(NamedTuple):
    """A job that adds `amount`, or else appends. Each amount is another power of two."""

    key: str
    amount: int | None


class CounterWrite(NamedTuple):
    """A patch as its user meant it. A stock-take has no job."""

    rank: int
    place: EntryPlace
    record: str
    job: KeyedJob | None
    value: int


class RestoreWorld(World):
    """A mesh without tasks. Call `run` once.

    Attributes:
        counts: How many jobs were recognized, additions written twice, and corrections made.
    """

    def __init__(self, seed: int, *, nodes: int = 3) -> None:
        super().__init__(seed, nodes=nodes, plan=PLAN)
        self.counts: Counter[str] = Counter()
        self._jobs: dict[Site, list[KeyedJob]] = defaultdict(list)
        self._done: dict[tuple[Site, KeyedJob], int] = {}  # the node's restores at that time
        self._writes: list[CounterWrite] = []
        for site in self.sites:
            site.journals = (ORDERS, READINGS)
            site.base = self.sites[0].me
            site.disk.create(RECORDS_SCHEMA)
            site.disk.settle()

    def run(self) -> RunReport:
        """Raise PromiseBroken if a job counts twice or not at all, or the nodes do not agree."""
        for site in self.sites:
            site.back_up()
            self.agenda.at(self.dice.uniform(0.0, 1.0), partial(self.boot, site))
            for _ in range(JOBS_PER_NODE):
                self.agenda.at(self.dice.uniform(0.0, PLAN.faults_s), partial(self._order, site))
        for _ in range(STOCK_TAKES):
            self.agenda.at(self.dice.uniform(0.0, PLAN.faults_s), self._take_stock)
        self.faults.schedule_faults()
        self._until(PLAN.faults_s)
        self.faults.end()
        for _ in range(int(CALM_S / POLL_S)):
            self._until(self.agenda.now_s + POLL_S)
            if self._is_settled():
                self._check_counters()
                return self._report()
        raise PromiseBroken("the mesh did not settle")

    def boot(self, site: Site, *, epoch: bytes | None = None) -> None:
        is_down = site.process is None
        super().boot(site, epoch=epoch)
        if is_down and (process := site.process):
            writes = JournalWrites(site.disk, process.mesh, process.now)
            self.on(process, "", partial(self._take_turn, process, writes))

    def _order(self, site: Site) -> None:
        number = sum(map(len, self._jobs.values()))
        amount = 1 << (number % 60) if self.dice.random() < 0.7 else None
        self._jobs[site].append(KeyedJob(f"job {number}", amount))

    def _due(self, site: Site) -> list[KeyedJob]:
        return [job for job in self._jobs[site] if self._done.get((site, job)) != site.restores]

    def _take_turn(self, process: Process, writes: JournalWrites) -> None:
        site = process.site
        again = partial(self.on, process, "", partial(self._take_turn, process, writes))
        self.agenda.after(self.dice.uniform(0.0, TURN_S), again)
        self._correct(process, writes)
        for job in self._due(site)[:3]:
            with suppress(Denied):  # only a part of the first write has returned so far
                (self._add if job.amount else self._append)(process, writes, job)
                site.disk.flush()
                self._done[site, job] = site.restores

    def _append(self, process: Process, writes: JournalWrites, job: KeyedJob) -> None:
        site = process.site
        held = stored.by_place(site, READINGS).values()
        was_held = any(Entry.tag_of(data) == job.key for data in held)
        entries = [NewEntry(job.key, text) for text in "ab"]
        written = writes.append(OWNER, READINGS, entries, key=job.key, request=job.key)
        if written.is_repeat != was_held:
            fault = "again" if was_held else "not at all"
            raise PromiseBroken(f"{site.name} appended {job.key} {fault}")
        self.counts["recognized"] += was_held

    def _add(self, process: Process, writes: JournalWrites, job: KeyedJob) -> None:
        hashed_key = hash_key("", ORDERS, job.key)
        marks = KeyMarks(writes.mac, hashed_key, dict.fromkeys((SOLD, STOCK), job.amount))
        if writes.repeated(OWNER, ORDERS, job.key, job.key) or marks.earlier_write(
            writes.returned(marks.key_mac)
        ):
            self.counts["recognized"] += 1
            return
        assert job.amount is not None
        apply = checked_operations({"qty": {"add": job.amount}})
        requests = [ChangeRequest(record, {}, apply=apply) for record in (SOLD, STOCK)]
        self._commit(process, writes, requests, job.amount, keyed=(job, marks))

    def _take_stock(self) -> None:
        if process := self.dice.choice(self.sites).process:
            value = -self.dice.randrange(1_000)
            request = ChangeRequest(STOCK, checked_values({"qty": value}), force=True)
            writes = JournalWrites(process.site.disk, process.mesh, process.now)
            self.on(process, "takes stock", lambda: self._commit(process, writes, [request], value))

    def _commit(
        self,
        process: Process,
        writes: JournalWrites,
        requests: list[ChangeRequest],
        value: int,
        *,
        keyed: tuple[KeyedJob, KeyMarks] | None = None,
    ) -> None:
        job, marks = keyed or (None, None)
        disk = process.site.disk
        with disk.transaction():
            steps = plan_writes(RecordIndex(disk, ORDERS), requests, now_ms=process.now().wall_ms)
            patches = {plan.id: plan.patches[0] for plan in finish(steps)}
        if marks:
            patches = {name: marks.marked(name, patches[name], len(patches)) for name in patches}
        # Note the places first, because the process may die just after its commit.
        log = process.mesh.journals.store.own_log(ORDERS, process.site.me, process.epoch)
        log_id = LogName(ORDERS, process.site.me, process.epoch).id
        for seq, (record, patch) in enumerate(patches.items(), log.size if log else 0):
            place = EntryPlace(log_id, seq)
            self._writes.append(CounterWrite(patch.rank, place, record, job, value))
        entries = [NewEntry(record, str(patch), PATCH_MARK) for record, patch in patches.items()]
        key = job.key if job else None
        writes.commit(OWNER, ORDERS, entries, key=key, request=key)

    def _correct(self, process: Process, writes: JournalWrites) -> None:
        site = process.site
        while check := next_check(site.disk):
            index = RecordIndex(site.disk, ORDERS)
            with site.disk.transaction():
                now_ms = process.now().wall_ms
                patches = finish(plan_corrections(index, check.record, me=site.me, now_ms=now_ms))
            entries = [NewEntry(check.record, str(patch), PATCH_MARK) for patch in patches]
            writes.commit(OWNER, ORDERS, entries)
            self.counts["corrections"] += len(patches)
            with site.disk.transaction():
                finish_check(site.disk, check)

    def _is_settled(self) -> bool:
        if any(self._due(site) or next_check(site.disk) for site in self.sites):
            return False
        first, *others = (stored.logs(site, (ORDERS,)) for site in self.sites)
        return all(logs == first for logs in others)

    def _check_counters(self) -> None:
        """Compare with one machine that was never restored, and so made each job's first write."""
        held = stored.by_place(self.sites[0], ORDERS)
        for record in (SOLD, STOCK):
            expected = None
            made = set()
            for write in sorted(w for w in self._writes if w.record == record and w.place in held):
                if write.job is None:
                    expected = write.value
                elif write.job in made:
                    self.counts["repeated"] += 1
                else:
                    made.add(write.job)
                    expected = (expected or 0) + write.value
            if lost := {job for _, job in self._done if job.amount} - made:
                raise PromiseBroken(f"{min(lost).key} did not add to {record}")
            for site in self.sites:
                index = RecordIndex(site.disk, ORDERS)
                with site.disk.transaction():
                    finish(index.refresh([record]))
                merged = index.merged(record)
                shown = json.loads(merged.winner("qty").text)
                if shown != expected:
                    raise PromiseBroken(f"{record} on {site.name} is {shown} instead of {expected}")
                if record == SOLD and merged.conflicts():
                    raise PromiseBroken(f"{record} on {site.name} has a false conflict")
