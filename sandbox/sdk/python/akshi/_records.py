"""The records of a named journal. `akshi.records` imports this module on first use."""

import builtins
import io
from collections.abc import Iterator, Mapping
from typing import Any, get_args, get_type_hints, overload
from uuid import UUID

import akshi_schema.files
from akshi_schema.files import is_file
from akshi_schema.plain import Mismatch
from akshi_schema.record_defaults import generated_notes
from akshi_schema.record_groups import GroupCollector, GroupsChanging
from akshi_schema.record_limits import overrun_of
from akshi_schema.record_queries import FieldCondition, TypedQuery, misfits_text, unchecked_text
from akshi_schema.record_updates import RecordEdit, user_key
from akshi_schema.records import (
    Record,
    RecordPatch,
    RecordWrite,
    ResultPage,
    codec_of,
    from_info,
    value_with_files,
)
from akshi_values import Fault, File, Json

from akshi._entry_files import open_file, upload
from akshi._journal import Journal
from akshi._task import task

RecordFile = akshi_schema.files.File
CHECKED_MAX = 1_000  # records of a total that are read to test their fit, in ten host calls


class RecordConflict(Fault):
    """The state of a record forbids a write. `reason` is, for example, "stale" or "deleted"."""

    def __init__(self, why: str, reason: str, fields: list[str] | None = None) -> None:
        super().__init__("invalid", why)
        self.reason = reason
        self.fields = tuple(fields or ())

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.why, self.reason), vars(self)


class Records[T]:
    """The records of one journal. A task reads its own writes, which commit if it succeeds.

    A value that does not fit the class raises `ValueError`.
    """

    def __init__(
        self, journal: str, cls: type[T] | None = None, *, store_validated: bool | None = None
    ) -> None:
        self.journal = journal
        self._codec = codec_of(cls, store_validated)
        self._logged: set[str] = set()
        for name, hint in get_type_hints(cls).items() if cls else ():
            if File in (hint, *get_args(hint)):
                raise TypeError(
                    f"annotate the field {name!r} with akshi.RecordFile, not akshi.File"
                )

    def get(self, record_id: str | UUID, *, version: str | None = None) -> Record[T] | None:
        """Return a record, now or as `version` showed it, or None if it is missing or deleted."""
        info = self._ask("get", id=_id_text(record_id), version=version)["record"]
        return None if info is None else self._typed(info)

    def list(
        self,
        *,
        where: Mapping[str, object] | None = None,
        order_by: str = "",
        conflicts: bool = False,
        limit: int | None = None,
    ) -> builtins.list[Record[T]]:
        """Return the matching records. Those that do not fit the class are logged and skipped.

        Args:
            where: The values that fields must equal.
            order_by: A field, or ``-field`` to descend.
            conflicts: Only records with a conflict.
            limit: The most records to return.
        """
        conditions, matches = self._codec.where(where or {})
        order = TypedQuery(self._codec, ())
        query = {"where": conditions, "order_by": order.sorted_by(order_by), "conflicts": conflicts}
        former = self._codec.former_conditions(where or {})
        if ignored := sorted(former.keys() - conditions.keys()):  # see `ListRecords` in the node
            query |= {"where": former | conditions, "ignored": ignored}
        if (defaults := order.options())["defaults"]:
            query |= defaults
        found: dict[str, tuple[Any, Record[T]]] = {}

        def read(after: str) -> Json:
            page: Json = self._ask("list", **query, after=after)
            for key_id in page.get("outdated", ()):
                found.pop(key_id, None)
            ids = page.get("ids") or [info["id"] for _, info in page["records"]]
            for (key, info), key_id in zip(page["records"], ids, strict=True):
                record = self._fitting(info)
                if record is not None and matches(record, info["value"]):
                    # Keys are text, except in the pages that a task of release 0.11 replays.
                    found[key_id] = ((isinstance(key, str), key is not None, key, key_id), record)
            return page

        def needs_more() -> bool:
            return after is not None and (limit is None or len(found) < staged + limit)

        after = ""
        staged = 0  # the records that this task has changed come first, whatever their order
        while needs_more():
            page = read(after)
            staged = len(found) if page["is_staged"] else staged
            after = page["after"]
            # Before the list ends, read the records that others have changed since its first page.
            catch_up = None if needs_more() else page.get("catch_up")
            while catch_up is not None:
                catch_up = read(catch_up)["after"]
        ordered = sorted(found.values(), reverse=order_by.startswith("-"))
        return [record for _, record in ordered[:limit]]

    def find(
        self,
        *conditions: FieldCondition,
        order_by: str = "",
        limit: int = 50,
        after: str | None = None,
    ) -> ResultPage[T]:
        """Return a page of the records that meet all conditions, such as ``("qty", "<", 5)``.

        Records that do not fit the class are logged and skipped.

        Args:
            conditions: Each has a field, an operator and a value. The operators are ``==``, ``<``,
                ``<=``, ``>``, ``>=``, ``in``, ``prefix`` for text, and ``has`` for a set or a list.
            order_by: A field, or ``-field`` to descend. By default, records are sorted by ID.
            limit: The size of the page. Only the last page is shorter.
            after: The `after` of the previous page of the same query.
        """
        if not isinstance(limit, int) or limit < 1:
            raise ValueError(f"invalid limit {limit!r}: expected the size of a page, at least 1")
        query = TypedQuery(self._codec, conditions)
        request = {"conditions": query.conditions, "order_by": query.sorted_by(order_by)}
        request |= query.options()
        found: ResultPage[T] = ResultPage()
        while True:
            page = self._ask("find", **request, limit=limit - len(found), after=after)
            found += filter(None, map(self._fitting, page["records"]))
            found.after = after = page["after"]
            if after is None or len(found) >= limit:
                return found

    @overload
    def count(self, *conditions: FieldCondition, by: None = None) -> int: ...
    @overload
    def count(
        self, *conditions: FieldCondition, by: str | tuple[str, ...], min_count: int = 1
    ) -> dict[Any, int]: ...
    def count(
        self,
        *conditions: FieldCondition,
        by: str | tuple[str, ...] | None = None,
        min_count: int = 1,
    ) -> int | dict[Any, int]:
        """Count the records that meet all conditions, and log how many do not fit the class.

        With `by`, return a dict from each value of that field to its count, in the order of `find`.
        A tuple of up to three fields gives tuples as keys. A list counts for each of its members.
        With ``min_count=2``, the dict has only the values that several records share.
        """
        query = TypedQuery(self._codec, conditions)
        request = {"conditions": query.conditions, **query.grouped_by(by, min_count)}
        found = self._total("count", request | query.options())
        self._log_misfits(query, found)
        return int(found["count"]) if by is None else query.counts(by, found["groups"], min_count)

    def sum(
        self, field: str, *conditions: FieldCondition, by: str | tuple[str, ...] | None = None
    ) -> Any:
        """Return the exact sum of a field over the records that meet all conditions.

        The result has the field's type. Without a class, decimal text gives a `Decimal`. With
        `by`, return a dict of sums, as `count` does.
        """
        query = TypedQuery(self._codec, conditions)
        request = {"field": query.summed(field), "conditions": query.conditions}
        found = self._total("sum", request | query.grouped_by(by) | query.options())
        self._log_misfits(query, found)
        if by is None:
            return query.total(field, found["sum"])
        return query.groups(by, found["groups"], field)

    def _total(self, verb: str, request: Json) -> Any:
        """Return the answer, with the groups of all its pages."""
        if "by" not in request:
            return self._ask(verb, **request)
        collector = GroupCollector()
        try:
            while collector.add(page := self._ask(verb, **request, **collector.request())):
                pass
        except GroupsChanging as error:
            raise Fault("unavailable", f"{error}; {error.hint}") from None
        return page | {"groups": collector.groups}

    def _log_misfits(self, query: TypedQuery, total: Json) -> None:
        """Say how many records of a total `find` would skip. The node does not know the class."""
        matches = total.get("matches")  # absent when a task of release 0.12 replays its calls
        if not (matches and self._codec.kind):
            return
        if matches > CHECKED_MAX:
            self._warn_once(unchecked_text(matches))
            return
        request = {"conditions": query.conditions, **query.options(), "limit": matches}
        misfits = 0
        after = None
        while True:
            page = self._ask("find", **request, after=after)
            misfits += sum(not self._fits(info) for info in page["records"])
            if (after := page["after"]) is None:
                break
        if misfits:
            self._warn_once(misfits_text(misfits, matches))

    def _fits(self, info: Json) -> bool:
        try:
            self._converted(info)
        except Mismatch:
            return False
        return True

    def history(self, record_id: str | UUID, *, undone: bool = False) -> builtins.list[RecordPatch]:
        """Return the writes of a record that count, in order of arrival.

        With `undone`, the writes that were undone or erased in a tree of sites follow, each with
        an `outcome`. Their `values` are empty, because only the owner may read those.
        """
        patches = [self._codec.patch(info, self.journal) for info in self._patches(record_id)]
        if undone:
            patches += map(self._codec.undone_patch, self._patches(record_id, undone=True))
        return patches

    def _patches(self, record_id: str | UUID, **options: bool) -> Iterator[Json]:
        after = ""
        while after is not None:
            page = self._ask("history", id=_id_text(record_id), after=after, **options)
            yield from page["patches"]
            after = page["after"]

    def update(
        self,
        record_id: str | UUID,
        fields: T | Mapping[str, object],
        *,
        version: str | None = None,
        force: bool = False,
        replace: bool = False,
        by: str | None = None,
    ) -> RecordWrite:
        """Create a record, or write the `fields` that have changed. Raises `RecordConflict`.

        Args:
            record_id: Use a random ID for a new record. A `UUID` stands for its text.
            fields: A mapping, or an instance of the class. A mapping's values can be `Add`,
                `Include` and `Exclude`.
            version: The version on which the change is based, or "" if there was no record.
            force: Write every given field, to resolve a conflict or restore a deleted record.
            replace: Also clear every other field, and restore a deleted record.
            by: The user to show in the record's history, in up to 64 characters.
        """
        user = user_key(by)
        edit = RecordEdit(self._codec, fields, replace=replace)
        update = self._encoded(_id_text(record_id), edit, version, force=force)
        return self._write([update | user])[0]

    def update_many[IdT: str | UUID](
        self,
        updates: Mapping[IdT, T | Mapping[str, object]],
        *,
        versions: Mapping[IdT, str] | None = None,
        force: bool = False,
        replace: bool = False,
        by: str | None = None,
    ) -> builtins.list[RecordWrite]:
        """Update up to 256 records by ID, all or none."""
        shown = {_id_text(record_id): version for record_id, version in (versions or {}).items()}
        user = user_key(by)
        encoded = []
        for given_id, fields in updates.items():
            record_id = _id_text(given_id)
            edit = RecordEdit(self._codec, fields, replace=replace)
            encoded.append(self._encoded(record_id, edit, shown.get(record_id), force=force) | user)
        return self._write(encoded) if encoded else []

    def delete(
        self, record_id: str | UUID, *, version: str | None = None, by: str | None = None
    ) -> RecordWrite:
        """Hide a record, but keep its history. Raises `RecordConflict` if `version` is stale."""
        delete = {"id": _id_text(record_id), "version": version, "delete": True}
        return self._write([delete | user_key(by)])[0]

    def open(self, record_id: str | UUID, field: str) -> io.BufferedReader:
        """Open the file in a field. Raises the fault "unavailable" if it has not arrived yet."""
        record_id = _id_text(record_id)
        info = self._ask("get", id=record_id)["record"]
        place = info and info["files"].get(self._codec.stored_name(field))
        if not place:
            raise Fault("invalid", f"record {record_id!r} has no file in the field {field!r}")
        return open_file(self.journal, place, 0)

    def _encoded(
        self, record_id: str, edit: RecordEdit, version: str | None, *, force: bool
    ) -> Json:
        # Replay compares the request's text, so its keys must keep the order of release 0.10.
        update: Json = {"id": record_id, "version": version, "force": force, "files": {}}
        files = {name: value for name, value in edit.fields.items() if is_file(value)}
        shown = None
        if self._codec.kind or any(file.source is None for file in files.values()):
            shown = self._stored(record_id, version)
        if self._codec.kind:
            missing = ", ".join(edit.missing())
            if shown is None and missing and not self.history(record_id):
                why = f"record {record_id!r} does not exist, and a new one needs {missing}"
                raise Mismatch(("", why))
            update |= edit.compared(shown)
            if self._codec.is_all_validated:  # as in the requests that release 0.11 stored
                update["fields"] |= update.pop("derived", {})
            if edit.apply:
                edit.check_totals(shown if version is None else self._stored(record_id, None))
        fields = update.setdefault("fields", edit.fields)
        for name, file in files.items():
            old = (shown or {}).get(name)
            if not (is_file(old) and old == file):  # the node knows its own file's description
                update["files"][name] = upload(self.journal, fields.pop(name))
        return update | edit.new_keys()

    def _stored(self, record_id: str, version: str | None) -> Json | None:
        info = self._ask("get", id=record_id, version=version)["record"]
        return None if info is None else value_with_files(info)

    def _typed(self, info: Json) -> Record[T]:
        record = self._converted(info)
        if not record.misfit:
            for note in generated_notes(self._codec, info["value"], record.value):
                self._warn_once(f"{note['text']}; {note['hint']}")
        return record

    def _converted(self, info: Json) -> Record[T]:
        try:
            return self._codec.record(info)
        except Mismatch as mismatch:
            overrun = overrun_of(self._codec, info, mismatch)
            patches = []
            after = ""
            while overrun and after is not None:
                page = self._ask("history", id=info["id"], after=after)
                patches += page["patches"]
                if overrun.is_explained_by(patches):
                    return overrun.record
                after = page["after"]
            raise

    def _warn_once(self, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            task.log("warning", f"journal {self.journal!r}: {text}")

    def _fitting(self, info: Json) -> Record[T] | None:
        try:
            return self._typed(info)
        except Mismatch:
            task.log("warning", f"skipped record {info['id']!r}: it does not fit the class")
            return None

    def _write(self, updates: builtins.list[Json]) -> builtins.list[RecordWrite]:
        infos = self._ask("update", updates=updates)["writes"]
        return [from_info(RecordWrite, info) for info in infos]

    def _ask(self, verb: str, **fields: object) -> Any:
        answer = Journal(self.journal)._ask(f"record-{verb}", **fields)
        if conflict := answer.get("conflict"):
            raise RecordConflict(conflict["why"], conflict["reason"], conflict["fields"])
        return answer


def _id_text(record_id: str | UUID) -> str:
    return str(record_id) if isinstance(record_id, UUID) else record_id
