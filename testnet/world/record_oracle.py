"""Check merged records against what each writer really had, without reading ranks or `seen`."""

from dataclasses import dataclass, field

from sync.journal.entry import Entry, EntryPlace
from sync.records.changes import OLDER_MAX, FieldValues
from sync.records.merge import MergedRecord
from sync.records.patch import DELETED, FALSE, FieldValue
from testnet.world import stored
from testnet.world.counter_oracle import CounterOracle
from testnet.world.oracle import Oracle
from testnet.world.site import ORDERS, Site

COUNTER = "qty"
SET = "tags"
Places = frozenset[EntryPlace]


@dataclass(frozen=True, slots=True)
class IntendedWrite:
    """A value that a user gave to a field."""

    value: FieldValue
    had: Places  # the field's writes that were on the writer's disk, or earlier in its log
    ancestors: Places  # the same, transitively


@dataclass(eq=False, repr=False)
class RecordOracle:
    """The true history of one record."""

    oracle: Oracle
    id: str
    fields: dict[str, dict[EntryPlace, IntendedWrite]] = field(default_factory=dict)
    totals: dict[str, CounterOracle] = field(
        default_factory=lambda: {name: CounterOracle(name) for name in (COUNTER, SET)}
    )
    _views: dict[Places, object] = field(default_factory=dict)

    def held(self, site: Site) -> Places:
        entries = stored.by_place(site, ORDERS)
        return frozenset(place for place, data in entries.items() if Entry.tag_of(data) == self.id)

    def wrote(self, place: EntryPlace, values: FieldValues, held: Places) -> None:
        for name, value in {DELETED: FALSE, **values}.items():
            writes = self.fields.setdefault(name, {})
            had = frozenset(old for old in writes if old in held or old.log == place.log)
            ancestors = had.union(*(writes[old].ancestors for old in had))
            writes[place] = IntendedWrite(value, had, ancestors)

    def unseen(self, name: str, held: Places) -> Places:
        """Return the writes of a field in `held` that are not ancestors of another one."""
        writes = self.fields.get(name, {})
        present = held.intersection(writes)
        return present.difference(*(writes[place].ancestors for place in present))

    def check(self, site: Site, record: MergedRecord) -> None:
        """Check a record that the index of `site` has just refreshed."""
        check = self.oracle.check
        held = self.held(site)
        for name in sorted(self.fields.keys() | record.fields.keys()):
            where = f"{name} of {self.id} on {site.name}"
            writes = {at: write for at, write in self.fields.get(name, {}).items() if at in held}
            ranked = sorted(record.current(name), reverse=True)
            shown = {EntryPlace.parse(write.place): write.value for write in ranked}
            is_real = all(at in writes and writes[at].value == shown[at] for at in shown)
            check(is_real, f"{where} has a value that was erased or never given")
            unseen = self.unseen(name, held)
            check(unseen.issuperset(list(shown)[:1]), f"an overwritten value won {where}")
            check(unseen.issubset(shown), f"a write of {where} vanished unseen")
            for write in writes.values():
                # A patch names a limited number of logs, so a long gap may show a false conflict.
                if len({old.log for old in write.ancestors}) <= OLDER_MAX:
                    check(write.had.isdisjoint(shown), f"{where} has a false conflict")
        for name, total in self.totals.items():
            fault = total.fault(record, as_merged(held))
            check(not fault, f"{name} of {self.id} on {site.name} has {fault}")
        sql = "SELECT value, version, has_conflicts FROM journal_records WHERE id = ?"
        listed = site.disk.row(sql, (self.id,)) or (None, "", False)
        view = (listed, record.version, record.winners(), record.conflicts())
        is_same = self._views.setdefault(held, view) == view
        check(is_same, f"{site.name} merged the same patches of {self.id} differently")


def as_merged(places: Places) -> list[tuple[str, int]]:
    """Return places as the merge spells them."""
    return [(place.log.hex(), place.seq) for place in places]
