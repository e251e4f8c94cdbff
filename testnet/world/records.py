"""With `Plan.records`, each node reads and writes the records of `ORDERS`, and erases own patches.

Each record has plain fields, a counter and a set. The first node also erases whole records. The
index, the planning of writes and the erasures are the real code. This module stands in for
`RecordService`, and lets other events run between its steps.
"""

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from sync.errors import RecordRefused
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry, EntryPlace, wall_of
from sync.records.changes import FieldValues, checked_operations, checked_values
from sync.records.index import RecordIndex, Steps, finish
from sync.records.merge import MergedRecord
from sync.records.patch import DELETE, DELETED, ERASE, FALSE, RESET, FieldValue, Patch
from sync.records.writing import ChangeRequest, PlannedWrite, patches_for, plan_writes
from testnet.world import stored
from testnet.world.counter_oracle import Verb
from testnet.world.record_oracle import COUNTER, SET, RecordOracle, as_merged
from testnet.world.site import ORDERS, Site

if TYPE_CHECKING:
    from testnet.world.process import Process
    from testnet.world.world import World

FIELDS = ("status", "due", "note")
AMOUNTS = (-2, 1, 5, 0.1, "2.50")
MEMBERS = "uvwx"
IN_USE = 2  # so few records that edits collide
PAUSE_S = 0.4  # Maximum time between steps. It keeps a node below the daily limit of erasures.


class SimulatedRecords:
    """Acts as the users of all nodes, and checks the outcome."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.counts: Counter[str] = Counter()
        self._histories = [RecordOracle(world.oracle, f"order-{n}") for n in range(IN_USE)]
        self._writers: dict[EntryPlace, Site] = {}
        self._erased: set[EntryPlace] = set()
        self._unconfirmed: dict[Site, EntryPlace | str] = {}
        # Each patch's place or erased ID has its node's number of restores, which may undo it.
        self._confirmed: dict[EntryPlace | str, int] = {}

    def begin(self, process: Process) -> None:
        office = self._world.sites[0].me
        process.mesh.journals.patches.has_permission.fill(lambda _journal, node: node == office)
        self._unconfirmed.pop(process.site, None)
        self._step(process, self._use(process))

    def _step(self, process: Process, steps: Steps[None]) -> None:
        world = self._world
        site = process.site
        if world.agenda.now_s >= world.plan.faults_s:
            return
        with process.mesh.transaction():
            next(steps)
        if action := self._unconfirmed.pop(site, None):
            site.disk.flush()
            self._confirmed[action] = site.restores
        again = partial(world.on, process, "", partial(self._step, process, steps))
        world.agenda.after(world.dice.uniform(0.0, PAUSE_S), again)

    def _use(self, process: Process) -> Steps[None]:
        site = process.site
        while True:
            # The oldest of these has been erased, which a node may not know yet.
            history = process.dice.choice(self._histories[-IN_USE - 1 :])
            record = yield from self._read(site, history)
            own = sorted(place for place in history.held(site) if self._writers[place] is site)
            if site.index == 0 and history is self._histories[-IN_USE] and len(own) > 6:
                self._erase_record(process, history, record)
            elif own and process.dice.random() < 0.15:
                place = process.dice.choice(own)
                self._erased.add(place)
                self.counts["erased patches"] += 1
                effects = process.mesh.journals.erase(ORDERS, [place], process.now())
                process.mesh.after_commit(effects)
            elif process.dice.random() < 0.5:
                with suppress(RecordRefused):
                    yield from self._count(process, history)
            else:
                with suppress(RecordRefused):
                    yield from self._edit(process, history, record)
            yield

    def _read(self, site: Site, history: RecordOracle) -> Steps[MergedRecord]:
        index = RecordIndex(site.disk, ORDERS)
        yield from index.refresh([history.id])
        record = index.merged(history.id)
        history.check(site, record)
        self.counts.update(reads=1, conflicts=len(record.conflicts()))
        return record

    def _edit(self, process: Process, history: RecordOracle, shown: MergedRecord) -> Steps[None]:
        """Delete the record, or change one field, either alone or by posting a whole form."""
        site = process.site
        journals = process.mesh.journals
        name = process.dice.choice(FIELDS)
        change = {name: FieldValue.of(self._world.trace.steps)}
        form = {key: write.value for key, write in shown.winners().items()} | change
        requests = (
            ChangeRequest(history.id, form, shown.version),
            ChangeRequest(history.id, change, force=process.dice.random() < 0.7),
            ChangeRequest(history.id, None, shown.version),
        )
        (request,) = process.dice.choices(requests, (5, 4, 1))
        read = history.held(site)
        plan = yield from self._plan(process, request)
        if journals.patches.is_retired(ORDERS, history.id) or not (request.values or plan.patches):
            return
        if request.version is not None:
            replaced = history.unseen(name if request.values else DELETED, history.held(site))
            self._world.oracle.check(replaced <= read, f"{site.name} accepted a stale version")
        self._append(process, history, plan.patches[0], change if request.values else DELETE)

    def _count(self, process: Process, history: RecordOracle) -> Steps[None]:
        """Apply an operation to the counter or the set, or overwrite one of them."""
        dice = process.dice
        site = process.site
        name = dice.choice((COUNTER, COUNTER, SET))
        verb: Verb
        value: Any
        if dice.random() < 0.3:
            verb = "set"
            value = dice.choice(AMOUNTS) if name == COUNTER else dice.sample(MEMBERS, 2)
            changes = checked_values({name: value})
            request = ChangeRequest(history.id, changes, force=True)
        else:
            verb = "add" if name == COUNTER else "members"
            members = {dice.choice(MEMBERS): dice.random() < 0.6}
            value = dice.choice(AMOUNTS) if name == COUNTER else members
            changes = checked_operations({name: {verb: value}})
            request = ChangeRequest(history.id, {}, force=dice.random() < 0.7, apply=changes)
        (patch,) = (yield from self._plan(process, request)).patches
        if process.mesh.journals.patches.is_retired(ORDERS, history.id):
            return
        is_old = verb == "set" and dice.random() < 0.4
        if is_old:  # release 0.10 writes the same patch, but without this key
            patch = patch._replace(seen={k: logs for k, logs in patch.seen.items() if k != RESET})
        held = as_merged(history.held(site))
        place = self._append(process, history, patch, changes)
        at_ms = wall_of(Entry.time_of(stored.by_place(site, ORDERS)[place]))
        order = (patch.rank, place.log.hex(), place.seq)
        history.totals[name].wrote(order, verb, value, held, at_ms=at_ms, is_old=is_old)
        self.counts["stock-takes" if verb == "set" else "operations"] += 1

    def _plan(self, process: Process, request: ChangeRequest) -> Steps[PlannedWrite]:
        log = process.mesh.journals.store.own_log(ORDERS, process.site.me, process.epoch)
        index = RecordIndex(process.site.disk, ORDERS)
        (plan,) = yield from plan_writes(
            index, [request], now_ms=process.now().wall_ms, own_log=log.id.hex() if log else ""
        )
        return plan

    def _append(
        self, process: Process, history: RecordOracle, patch: Patch, intended: FieldValues
    ) -> EntryPlace:
        site = process.site
        journals = process.mesh.journals
        now = process.now()
        held = history.held(site)
        text = str(patch)
        journals.append(ORDERS, site.me, tag=history.id, text=text, originator=PATCH_MARK, now=now)
        process.mesh.after_commit(journals.flush(now))
        (place,) = history.held(site) - held
        self._world.trace.note(site.name, f"patches {history.id} at {place}: {text}")
        history.wrote(place, intended, held)
        self._writers[place] = site
        self._unconfirmed[site] = place
        self.counts["patches"] += 1
        return place

    def _erase_record(self, process: Process, history: RecordOracle, old: MergedRecord) -> None:
        now = process.now()
        index = RecordIndex(process.site.disk, ORDERS)
        (patch,) = patches_for(index, history.id, old, ERASE, now_ms=now.wall_ms)
        index.note_rank(history.id, patch.rank)
        self._append(process, history, patch, ERASE)
        process.mesh.after_commit(process.mesh.journals.erase_record(ORDERS, history.id, now))
        self._unconfirmed[process.site] = history.id
        self._histories.append(RecordOracle(self._world.oracle, f"order-{len(self._histories)}"))
        self.counts["erased records"] += 1

    def divergence(self) -> str:
        """Check every record, and name a node with a missing patch or an erased value."""
        sites = self._world.sites
        for history in self._histories if self._world.plan.records else ():
            writes = history.fields.get(DELETED, {})
            due = {at for at in writes if self._confirmed.get(at) == self._writers[at].restores}
            due = (due - self._erased).union(*map(history.held, sites))
            sql = "SELECT 1 FROM retired_records WHERE record = ?"
            is_retired = any(site.disk.value(sql, (history.id,)) for site in sites)
            if is_retired or self._confirmed.get(history.id) == sites[0].restores:
                due = {place for place in due if writes[place].value != FALSE}
            for site in sites:
                with site.disk.transaction():
                    finish(self._read(site, history))
                if kept := history.held(site) - due:
                    return f"{site.name} still has {min(kept)} of the erased {history.id}"
                if lost := due - history.held(site):
                    return f"{site.name} is missing {min(lost)} of {history.id}"
        return ""
