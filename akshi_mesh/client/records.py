"""The records of a journal. `AsyncRecords` has the logic, and `Records` runs it by blocking.

Every command loads the client, so import this module only in the functions that need it.
"""

from __future__ import annotations  # so that `inspect.signature` works for users

import builtins
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast, overload
from uuid import UUID, uuid4

from akshi_mesh.api.errors import BadRequest, Denied, NotFound, RecordConflict
from akshi_mesh.api.notices import OF_QUERY
from akshi_mesh.api.operation import Operation
from akshi_mesh.client.downloads import AsyncFileDownload, FileDownload, open_file
from akshi_mesh.client.errors import InvalidRecord, PartlyWritten
from akshi_mesh.client.files import FETCH_WAIT_S, OnProgress
from akshi_mesh.client.generated_records import GeneratedRecordsMixin
from akshi_mesh.client.record_batches import batch_key, batches_of, joined_erasures
from akshi_mesh.client.record_files import files_uploaded, files_written_back, keep_own_files
from akshi_mesh.client.record_pages import PagedList
from akshi_mesh.client.record_streams import ChangeStream, RecordChange, blocking_changes, report
from akshi_mesh.client.requests import RequestSender, run_blocking
from akshi_mesh.client.streams import EventStream
from akshi_mesh.client.uploads import description_of
from akshi_mesh.errors import Error, UsageError
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import (
    BatchErasure,
    RecordErasure,
    RecordInfo,
    RecordUpdate,
    WriteInfo,
)

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.plain import Mismatch
    from akshi_schema.record_defaults import generated_notes
    from akshi_schema.record_groups import GroupCollector, GroupsChanging
    from akshi_schema.record_limits import Overrun, overrun_of
    from akshi_schema.record_queries import TypedQuery, misfits_text, unchecked_text
    from akshi_schema.record_updates import RecordEdit, user_key
    from akshi_schema.records import (
        Record,
        RecordList,
        RecordPatch,
        RecordWrite,
        ResultPage,
        codec_of,
        from_info,
        value_with_files,
    )
else:
    from sandbox.sdk.python.akshi_schema.plain import Mismatch
    from sandbox.sdk.python.akshi_schema.record_defaults import generated_notes
    from sandbox.sdk.python.akshi_schema.record_groups import GroupCollector, GroupsChanging
    from sandbox.sdk.python.akshi_schema.record_limits import Overrun, overrun_of
    from sandbox.sdk.python.akshi_schema.record_queries import (
        TypedQuery,
        misfits_text,
        unchecked_text,
    )
    from sandbox.sdk.python.akshi_schema.record_updates import RecordEdit, user_key
    from sandbox.sdk.python.akshi_schema.records import (
        Record,
        RecordList,
        RecordPatch,
        RecordWrite,
        ResultPage,
        codec_of,
        from_info,
        value_with_files,
    )

CHECKED_MAX: Final = 10_000  # records of a total that are read to test their fit, in ten calls


class AsyncRecords[T]:
    """The records of one journal, from `AsyncClient.records`.

    If this node may be missing changes, or peers refuse its own, calls issue a `RuntimeWarning`.
    They also log the same notices as `AsyncClient.read` and `AsyncClient.append`.
    """

    journal: str

    def __init__(
        self,
        requests: RequestSender,
        journal: str,
        cls: type[T] | None,
        *,
        store_validated: bool | None = None,
    ) -> None:
        self.journal = journal
        self._requests = requests
        self._codec = codec_of(cls, store_validated)

    async def get(self, record_id: str | UUID, *, version: str | None = None) -> Record[T] | None:
        """Return a record, now or as `version` showed it, or None if it is missing or deleted.

        Raises:
            InvalidRecord: It does not fit the class. `list` and `watch` warn and skip it instead.
        """
        found = await self._call(operations.get, self.journal, _id_text(record_id), version=version)
        self._report_read(found)
        return None if found["record"] is None else await self._typed(found["record"])

    async def open(
        self,
        record_id: str | UUID,
        field: str,
        *,
        wait_s: float = FETCH_WAIT_S,
        on_progress: OnProgress | None = None,
    ) -> AsyncFileDownload:
        """Open the file in a field, as `AsyncClient.open` does, or raise `NotFound`."""
        record_id = _id_text(record_id)
        with _converting(f"could not open a file of record {record_id!r}"):
            name = self._codec.stored_name(field)
        found = await self._call(operations.get, self.journal, record_id)
        self._report_read(found)
        if found["record"] is None or name not in found["record"]["files"]:
            raise NotFound(f"{self.journal!r} has no record {record_id!r} with a file in {field!r}")
        file = value_with_files(found["record"])[name]
        return await open_file(self._requests, file, 0, wait_s, on_progress)

    async def list(
        self,
        *,
        where: Mapping[str, object] | None = None,
        order_by: str = "",
        conflicts: bool = False,
        unsynced: str | None = None,
        limit: int | None = None,
    ) -> RecordList[T]:
        """Return all matching records, or the first `limit`.

        Args:
            where: The values that fields must equal.
            order_by: A field, or ``-field`` to descend. The order is that of `find`.
            conflicts: Only records with a conflict.
            unsynced: Only records with changes from this node that have not reached this peer.
            limit: The most records to return.
        """
        if limit is not None and limit < 0:
            raise UsageError(f"invalid limit {limit}: pass None for all records")
        with _converting(f"could not list {self.journal!r}"):
            conditions, matches = self._codec.where(where or {})
            order = TypedQuery(self._codec, ())
            order_by = order.sorted_by(order_by)
            defaults = order.options()
        page_size = min(limit or operations.PAGE_MAX, operations.PAGE_MAX)

        fitting: dict[int, Record[T] | None] = {}  # by the identity of the page's `RecordInfo`

        def convert(info: RecordInfo) -> Record[T] | None:
            record = fitting[id(info)]
            return record if record is not None and matches(record, info["value"]) else None

        records: RecordList[T] = RecordList()
        listed = PagedList(convert, order_by, limit)
        while not listed.is_complete:
            page = await self._call(
                operations.list_,
                self.journal,
                where=conditions,
                order_by=order_by,
                conflicts=conflicts,
                unsynced=unsynced,
                after=listed.after,
                limit=page_size,
                **defaults,
            )
            records.position = records.position or page["position"]
            self._report_read(page)
            fitting = {id(info): await self._fitting(info) for info in page["records"]}
            listed.add(page)
            page_size = operations.PAGE_MAX  # the first page had too few records that fit
        records += listed.records()
        return records

    async def find(
        self,
        *conditions: tuple[str, str, Any],
        order_by: str = "",
        limit: int = 50,
        after: str | None = None,
    ) -> ResultPage[T]:
        """Return a page of the records that meet all conditions, such as ``("qty", "<", 5)``.

        The node builds the indexes on first use. A record that is edited between two pages may be
        missed or repeated, and ``watch(after=page.position)`` reports it.

        Args:
            conditions: Each has a field, an operator and a value. The operators are ``==``, ``<``,
                ``<=``, ``>``, ``>=``, ``in``, ``prefix`` for text, and ``has`` for a set or a list.
            order_by: A field, or ``-field`` to descend. By default, records are sorted by ID.
            limit: The size of the page. Only the last page is shorter.
            after: The `after` of the previous page of the same query.

        Raises:
            InvalidRecord: A condition is malformed, or does not fit the class. A stored record that
                does not fit is skipped with a warning.
        """
        if not isinstance(limit, int) or limit < 1:
            raise UsageError(f"invalid limit {limit!r}: expected the size of a page, at least 1")
        with _converting(f"could not query {self.journal!r}"):
            query = TypedQuery(self._codec, conditions)
            stored_order = query.sorted_by(order_by)
            defaults = query.options()
        found: ResultPage[T] = ResultPage()
        while True:
            page = await self._call(
                operations.find,
                self.journal,
                query.conditions,
                order_by=stored_order,
                limit=min(limit - len(found), operations.PAGE_MAX),
                after=after,
                **defaults,
            )
            self._report_read(page)
            found += filter(None, [await self._fitting(info) for info in page["records"]])
            found.position = found.position or page["position"]
            found.after = after = page["after"]
            if after is None or len(found) >= limit:
                return found

    @overload
    async def count(
        self, *conditions: tuple[str, str, Any], by: None = None, min_count: int = 1
    ) -> int: ...
    @overload
    async def count(
        self, *conditions: tuple[str, str, Any], by: str | tuple[str, ...], min_count: int = 1
    ) -> dict[Any, int]: ...
    async def count(
        self,
        *conditions: tuple[str, str, Any],
        by: str | tuple[str, ...] | None = None,
        min_count: int = 1,
    ) -> int | dict[Any, int]:
        """Count the records that meet all conditions, and warn how many do not fit the class.

        With `by`, return a dict from each value of that field to its count, in the order of `find`.
        A tuple of up to three fields gives tuples as keys. A list counts for each of its members.
        With ``min_count=2``, the dict has only the values that several records share.
        """
        with _converting(f"could not query {self.journal!r}"):
            query = TypedQuery(self._codec, conditions)
            options = query.grouped_by(by, min_count) | query.options()
        found = await self._total(operations.count, [query.conditions], options)
        await self._report_total(query, found)
        return int(found["count"]) if by is None else query.counts(by, found["groups"], min_count)

    async def sum(
        self, field: str, *conditions: tuple[str, str, Any], by: str | tuple[str, ...] | None = None
    ) -> Any:
        """Return the exact sum of a field over the records that meet all conditions.

        The result has the field's type. Without a class, decimal text gives a `Decimal`. Values
        that are not numbers are left out, with a warning. With `by`, return a dict of sums, as
        `count` does.
        """
        with _converting(f"could not query {self.journal!r}"):
            query = TypedQuery(self._codec, conditions)
            name = query.summed(field)
            options = query.grouped_by(by) | query.options()
        found = await self._total(operations.sum_, [name, query.conditions], options)
        await self._report_total(query, found)
        if by is None:
            return query.total(field, found["sum"])
        return query.groups(by, found["groups"], field)

    async def _total(
        self, operation: Operation[..., Any], arguments: Sequence[Any], options: Mapping[str, Any]
    ) -> Any:
        """Return the answer, with the groups of all its pages."""
        ask = partial(self._call, operation, self.journal, *arguments, **options)
        if "by" not in options:
            return await ask()
        collector = GroupCollector()
        try:
            while collector.add(page := await ask(**collector.request())):
                pass
        except GroupsChanging as error:
            raise Denied(str(error), hint=error.hint) from None
        return page | {"groups": collector.groups}

    async def _report_total(self, query: TypedQuery, total: Mapping[str, Any]) -> None:
        """Also say how many of its records `find` would skip. The node does not know the class."""
        matches = total.get("count", 0) if self._codec.kind else 0  # a 0.12 node's sum has none
        if matches > CHECKED_MAX:
            text = f"journal {self.journal!r}: {unchecked_text(matches)}"
            notice = Note(text=text, hint="", subject=f"{OF_QUERY}unchecked")
            total = {**total, "notices": [*total.get("notices", ()), notice]}
        self._report_read(total)
        if 0 < matches <= CHECKED_MAX and (misfits := await self._count_misfits(query)):
            hint = "`find` names them; correct them with update()"
            report(self.journal, [{"text": misfits_text(misfits, matches), "hint": hint}])

    async def _count_misfits(self, query: TypedQuery) -> int:
        options = {"limit": operations.PAGE_MAX, **query.options()}
        misfits = 0
        after = None
        while True:
            page = await self._call(
                operations.find, self.journal, query.conditions, after=after, **options
            )
            for info in page["records"]:
                try:
                    await self._converted(info)
                except InvalidRecord:
                    misfits += 1
            if (after := page["after"]) is None:
                return misfits

    async def history(
        self, record_id: str | UUID, *, undone: bool = False
    ) -> builtins.list[RecordPatch]:
        """Return the writes of a record that count, in order of arrival.

        With `undone`, the writes that were undone or erased in a tree of sites follow, each with
        an `outcome`. Only the owner gets the `values` of an undone one.
        """
        record_id = _id_text(record_id)
        patches: list[RecordPatch] = []
        after = None
        while True:
            page = await self._call(operations.history, self.journal, record_id, after=after)
            self._report_read(page)
            patches += (self._codec.patch(info, self.journal) for info in page["patches"])
            if undone:
                patches += map(self._codec.undone_patch, page.get("undone", ()))
            after = page["after"]
            if after is None:
                return patches

    def watch(self, *, after: str = "", wait: bool = True) -> ChangeStream[T]:
        """Yield every record, and then each change. It reconnects like `AsyncClient.follow`.

        Args:
            after: Skip to the `position` of a list or a change, or to ``now``.
            wait: If false, end after the changes that the node has now.

        Raises:
            PositionLost: The node does not know the position, for example after a restore or
                `journal remove`.
        """
        passed = operations.watch.bind(self.journal, after=after, wait=wait)
        batches: EventStream[Any] = EventStream(self._requests, operations.watch, passed)
        return ChangeStream(batches, self.journal, self._fitting, after)

    async def update(
        self,
        record_id: str | UUID,
        fields: T | Mapping[str, object],
        *,
        version: str | None = None,
        force: bool = False,
        replace: bool = False,
        by: str | None = None,
        idempotency_key: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> RecordWrite:
        """Create a record, or write the fields that have changed.

        Args:
            record_id: Use a random ID for a new record. A `UUID` stands for its text.
            fields: A mapping, such as a form, or an instance of the class. A mapping's values can
                be `Add`, `Include` and `Exclude`.
            version: The version that the user saw, or "" if there was no record.
            force: Write every given field, to resolve a conflict or restore a deleted record.
            replace: Also clear every other field, and restore a deleted record.
            by: The user to show in the history, in up to 64 characters. The default is the name
                of the client's token.
            idempotency_key: A repeat with the same key returns the first call's result. An `Add`
                counts once even if the client has to retry. If you repeat the call, pass a key.
            on_progress: Called with a `TransferProgress` while `File` values are uploaded.

        Raises:
            RecordConflict: A field was written since `version` or is in conflict, or the record
                is deleted.
            InvalidRecord: The fields do not fit the class, or have no JSON form.
            Denied: This node may only read the journal.
        """
        update, edit = self._encoded(
            _id_text(record_id), fields, version, force=force, replace=replace, by=by
        )
        await self._complete(update, edit, idempotency_key)
        idempotency_key = _key_for([update], idempotency_key)
        async with files_uploaded(self._requests, self.journal, [update], on_progress):
            arguments: dict[str, Any] = {**update, "idempotency_key": idempotency_key}
            info = await self._call(
                operations.update, self.journal, arguments.pop("id"), **arguments
            )
        return self._written([info])[0]

    async def update_many[IdT: str | UUID](
        self,
        updates: Mapping[IdT, T | Mapping[str, object]],
        *,
        versions: Mapping[IdT, str] | None = None,
        force: bool = False,
        replace: bool = False,
        by: str | None = None,
        idempotency_key: str | None = None,
        atomic: bool = True,
        on_progress: OnProgress | None = None,
    ) -> builtins.list[RecordWrite]:
        """Update several records, by ID, in one transaction. Peers may receive them one by one.

        A transaction holds 500 updates and about 250 KB. With ``atomic=False``, any number are
        written in order, in as many transactions as needed.

        Raises:
            UsageError: They do not fit in one transaction. Nothing was written.
            PartlyWritten: A transaction other than the first failed.
        """
        if not hasattr(updates, "items"):
            raise TypeError("update_many takes a dict that maps each ID to its fields")
        shown = {_id_text(record_id): version for record_id, version in (versions or {}).items()}
        given = [(_id_text(record_id), fields) for record_id, fields in updates.items()]
        encoded = [
            self._encoded(
                record_id, fields, shown.get(record_id), force=force, replace=replace, by=by
            )
            for record_id, fields in given
        ]
        batches = list(batches_of(update for update, _ in encoded))
        if atomic and len(batches) > 1:
            raise UsageError(
                f"nothing was written: only {len(batches[0]):,} of the {len(encoded):,} updates "
                "fit in one transaction; pass atomic=False to use several"
            )
        keys = [batch_key(idempotency_key, number) for number in range(len(batches))]
        each_key = (key for batch, key in zip(batches, keys, strict=True) for _ in batch)
        for (update, edit), key in zip(encoded, each_key, strict=True):
            await self._complete(update, edit, key)
        infos: list[WriteInfo] = []
        for batch, given_key in zip(batches, keys, strict=True):
            key = _key_for(batch, given_key)
            try:
                async with files_uploaded(self._requests, self.journal, batch, on_progress):
                    infos += await self._call(
                        operations.update_many, self.journal, batch, idempotency_key=key
                    )
            except Error as error:
                if not infos:
                    raise
                raise PartlyWritten(self._written(infos), len(batch), error) from error
        return self._written(infos)

    async def erase(self, record_id: str | UUID, *, field: str | None = None) -> RecordErasure:
        """Permanently erase a record, or only the files of `field`. Only the node's owner may.

        An erased record's ID cannot be used again. The result is a dict, whose `confirmed` and
        `keeping` list the direct peers. Call this again for their current state.

        Raises:
            Denied: The journal follows another node, which has not allowed this one to erase.
        """
        erasure = await self._call(operations.erase, self.journal, _id_text(record_id), field=field)
        report(self.journal, erasure["notes"])
        return erasure

    async def erase_many(self, record_ids: Iterable[str | UUID]) -> BatchErasure:
        """Permanently erase several records, like `erase`, but wait once for each 1,000 of them.

        A peer is in the result's `confirmed` if it has erased them all. Beyond 100 IDs a day, each
        equal's owner must approve. After a failure, repeat the call.
        """
        if isinstance(record_ids, str):
            raise TypeError("erase_many takes a list of IDs; for one ID, use erase")
        ids = list(dict.fromkeys(map(_id_text, record_ids)))
        step = operations.ERASURES_MAX
        parts = [
            await self._call(operations.erase_many, self.journal, ids[start : start + step])
            for start in range(0, len(ids), step)
        ]
        erasure = joined_erasures(self.journal, parts)
        report(self.journal, erasure["notes"])
        return erasure

    async def delete(
        self,
        record_id: str | UUID,
        *,
        version: str | None = None,
        by: str | None = None,
        idempotency_key: str | None = None,
    ) -> RecordWrite:
        """Hide a record, but keep its history. Raises `RecordConflict` if `version` is stale."""
        info = await self._call(
            operations.delete,
            self.journal,
            _id_text(record_id),
            version=version,
            idempotency_key=idempotency_key,
            **user_key(by),
        )
        return self._written([info])[0]

    async def _typed(self, info: RecordInfo) -> Record[T]:
        record = await self._converted(info)
        if not record.misfit:
            notes = generated_notes(self._codec, info["value"], record.value)
            report(self.journal, cast("builtins.list[Note]", notes))
        return record

    async def _converted(self, info: RecordInfo) -> Record[T]:
        try:
            return self._codec.record(info)
        except Mismatch as mismatch:
            overrun = overrun_of(self._codec, info, mismatch)
            if overrun and await self._has_operations(overrun):
                return overrun.record
            why = f"record {info['id']!r} does not fit {self._codec.kind.__name__}: {mismatch}"
            hint = "correct it with update(), or read it without a class"
            raise InvalidRecord(why, hint=hint) from mismatch

    async def _has_operations(self, overrun: Overrun) -> bool:
        patches = []
        after = None
        while True:
            passed = operations.history.bind(self.journal, overrun.record.id, after=after)
            read = partial(self._requests.call, operations.history, passed)
            page = await self._requests.with_retries(read)  # `watch` outlives a restart
            patches += page["patches"]
            if overrun.is_explained_by(patches):
                return True
            after = page["after"]
            if after is None:
                return False

    async def _fitting(self, info: RecordInfo) -> Record[T] | None:
        """Return the record, or warn and return None if it does not fit the class."""
        try:
            return await self._typed(info)
        except InvalidRecord as error:
            report(self.journal, [{"text": f"{error}; it was skipped", "hint": error.hint}])
            return None

    def _encoded(
        self,
        record_id: str,
        fields: object,
        version: str | None,
        *,
        force: bool,
        replace: bool,
        by: str | None,
    ) -> tuple[RecordUpdate, RecordEdit]:
        with _converting(f"could not update record {record_id!r}"):
            edit = RecordEdit(self._codec, fields, replace=replace)
        update = {"id": record_id, "fields": edit.fields, "version": version, "force": force}
        return cast("RecordUpdate", update | edit.new_keys() | user_key(by)), edit

    async def _complete(self, update: RecordUpdate, edit: RecordEdit, key: str | None) -> None:
        await self._compare(update, edit, key)
        if key is not None and self._codec.kind is not None:
            update.update(cast("RecordUpdate", edit.repeatable(update)))

    async def _compare(self, update: RecordUpdate, edit: RecordEdit, key: str | None) -> None:
        """Add to a typed update which of its fields differ only as JSON from what was shown."""
        if self._codec.kind is None and not files_written_back(update):
            return
        try:
            shown = await self._stored(update, update["version"], key)
        except RecordConflict:
            # The version is gone. The node will refuse the update too, unless it is a retry.
            for name in files_written_back(update):
                update["fields"][name] = description_of(update["fields"][name])
            return
        if self._codec.kind is not None:
            missing = edit.missing()
            if shown is None and missing and not await self.history(update["id"]):
                why = f"record {update['id']!r} does not exist, and a new one needs"
                raise InvalidRecord(f"{why} {', '.join(missing)}")
            current = shown
            if edit.apply and update["version"] is not None:
                current = await self._stored(update, None, key)
            with _converting(f"could not update record {update['id']!r}"):
                update.update(cast("RecordUpdate", edit.compared(shown)))
                try:
                    edit.check_totals(current)
                except Mismatch:
                    # The withdrawal that emptied a shelf must not look refused when it is repeated.
                    if key is None or not await self._is_used(key, update["id"]):
                        raise
        keep_own_files(update, shown or {})

    async def _stored(
        self, update: RecordUpdate, version: str | None, key: str | None
    ) -> dict[str, Any] | None:
        """Return the stored fields of the record of `update`, or None if it has none."""
        if version == "":
            return None
        passed = operations.get.bind(self.journal, update["id"], version=version)
        read = partial(self._requests.call, operations.get, passed)
        # With an idempotency key, the whole update outlives a restart of the node.
        has_key = key is not None or "apply" in update
        found = await (self._requests.with_retries(read) if has_key else read())
        return None if found["record"] is None else value_with_files(found["record"])

    async def _is_used(self, key: str, record_id: str) -> bool:
        """Return whether a write had `key`, by sending an update that the node must refuse.

        The node checks the key before the version, and no record ever has this version.
        """
        try:
            await self._call(
                operations.update, self.journal, record_id, {}, version="0", idempotency_key=key
            )
        except BadRequest as refusal:
            return not isinstance(refusal, RecordConflict)
        return True  # the write has been erased, so the node no longer compares its content

    def _report_read(self, result: Mapping[str, Any]) -> None:
        self._requests.notices.update("read", self.journal, result.get("notices", ()))
        report(self.journal, result["notes"])

    def _written(self, infos: builtins.list[WriteInfo]) -> builtins.list[RecordWrite]:
        notices = {
            notice["subject"]: notice for info in infos for notice in info.get("notices", ())
        }
        self._requests.notices.update("write", self.journal, [*notices.values()])
        report(self.journal, (note for info in infos for note in info["notes"]))
        return [from_info(RecordWrite, info) for info in infos]

    async def _call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        result: ResultT = await self._requests.call(operation, operation.bind(*args, **kwargs))
        return result


class Records[T](GeneratedRecordsMixin[T]):
    """The records of one journal, from `Client.records`."""

    journal: str

    def __init__(self, records: AsyncRecords[T]) -> None:
        self.journal = records.journal
        self._twin = records

    def open(
        self,
        record_id: str | UUID,
        field: str,
        *,
        wait_s: float = FETCH_WAIT_S,
        on_progress: OnProgress | None = None,
    ) -> FileDownload:
        """Open the file in a field. See `AsyncRecords.open`."""
        opening = self._twin.open(record_id, field, wait_s=wait_s, on_progress=on_progress)
        return FileDownload(run_blocking(opening))

    def watch(self, *, after: str = "", wait: bool = True) -> Generator[RecordChange[T]]:
        """Yield every record, and then each change. See `AsyncRecords.watch`."""
        stream = self._twin.watch(after=after, wait=wait)
        return blocking_changes(run_blocking(stream.__aenter__()))


def _key_for(updates: Sequence[RecordUpdate], given: str | None) -> str | None:
    """Give operations a key, so that the client can retry them after a lost response."""
    if given is None and any("apply" in update for update in updates):
        return uuid4().hex
    return given


def _id_text(record_id: object) -> str:
    """Return the text of a UUID. The node checks any other ID that a request can carry."""
    if isinstance(record_id, UUID):
        return str(record_id)
    if isinstance(record_id, str | bytes | int | float | Enum | None) or hasattr(
        record_id, "parse"
    ):
        return cast("str", record_id)
    raise TypeError(f"a record's ID must be a str or a UUID, not {type(record_id).__name__}")


@contextmanager
def _converting(failure: str) -> Iterator[None]:
    try:
        yield
    except Mismatch as mismatch:
        raise InvalidRecord(f"{failure}: {mismatch}") from mismatch
