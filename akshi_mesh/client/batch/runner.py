"""Run a batch: keep a window of tasks open, and record each attempt before it is sent."""

import json
import math
import os
import threading
import time
import warnings
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import closing, suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import apsw

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.api.operation import Operation
from akshi_mesh.client.batch import results
from akshi_mesh.client.batch.api import (
    JOBS,
    JOBS_MAX,
    RESTART_HINT,
    BatchStopped,
    MapProgress,
    MapResult,
)
from akshi_mesh.client.batch.json_text import JsonText
from akshi_mesh.client.batch.sources import InputSource, is_same_input
from akshi_mesh.client.batch.state import BatchBinding, BatchState, InputAttempt
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.values import ResultReader
from akshi_mesh.errors import CommandFailed, Refused, UsageError
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import forgotten_ms
from identity.auto_ids import auto_id
from identity.blobs import COUNTED_BYTES_MIN, kind_of
from identity.errors import Malformed
from sandbox.formats import guest_json
from sandbox.pacing.backoff import Backoff

FAILURES_MAX: Final = 20  # in a row, so that a bad release cannot use up the inputs
BACKOFF: Final = Backoff(1.0, 60.0)
POLL_S: Final = 1.0
GATHER_S: Final = 0.05  # results that arrive within this time share a flush
CANCEL_S: Final = 10.0  # how long to wait for cancelled tasks to end
PAGE: Final = 256  # inputs to handle between checkpoints
REQUEST_BYTES_MAX: Final = 200_000  # the node accepts 256 KiB
INLINE_BYTES_MAX: Final = 40 << 10  # fits in a request even if every character is escaped
OPEN_BYTES_MAX: Final = 64 << 20  # of open inputs: a quarter of the default blob quota
# A receiver remembers each task until it expires, and stalls a sender at 87,500 or 100,000.
UNEXPIRED_MAX: Final = 80_000
RECOUNT_S: Final = 60.0
PREFETCH_NOTE_INPUTS: Final = 1_000  # with fewer left, prefetching would save only seconds
LARGE_INPUTS: Final = 10_000
LARGE_EXPIRES_S: Final = 3_600.0
_FORGOTTEN: Final = "the node has deleted the task or was restored; the task may have run"


@dataclass(eq=False)
class BatchRunner:
    """One run of a batch. The keyword arguments are described in `MapOptions`."""

    requests: RequestSender
    target: str
    inputs: Iterable[object]
    path: Path
    returns: object
    _: KW_ONLY
    jobs: int = JOBS
    retries: int = 0
    at_least_once: bool = False
    prefetch: bool = False
    retry_failed: bool = False
    append: bool = False
    keep_going: bool = False
    restart: bool = False
    cancel: bool = False
    expires_s: float | None = None
    on_progress: Callable[[MapProgress], object] | None = None

    def __post_init__(self) -> None:
        if not 1 <= self.jobs <= JOBS_MAX or self.retries < 0:
            raise UsageError(f"jobs must be from 1 to {JOBS_MAX}, and retries at least 0")
        if self.expires_s is not None and not 1 <= self.expires_s <= 30 * 86_400:
            raise UsageError("a task's lifetime must be from 1 second to 30 days")
        if sum((self.restart, self.retry_failed, self.cancel)) > 1:
            hint = "specify only one of restart=True, retry_failed=True and cancel=True"
            raise UsageError("the batch's options conflict", hint=hint)
        # The outcomes of earlier runs that this run sends again.
        self._repeated = set() if self.cancel else {"unsent"}
        if self.retry_failed:
            self._repeated |= {"failed", "unknown"} if self.at_least_once else {"failed"}
        self._waits = self.requests.waits
        self._source = InputSource(self.inputs, self._waits)
        self._keeps_json = self.returns is JsonText  # for `task map`, which only writes the data
        is_typed = self.returns is not None and not self._keeps_json
        self._reader = ResultReader(self.returns) if is_typed else None
        self._mismatches = 0  # completed inputs whose answers do not match `returns`
        self._flushing = threading.Lock()  # a cancelled caller abandons the thread that commits
        self._open: dict[int, InputAttempt] = {}
        self._released: object = None  # the state's version, while the file is unlocked
        self._failures = 0
        self._stop: BatchStopped | None = None
        self._pause = ""
        self._waiting = (0, "", "")  # the last fields of `MapProgress`
        self._explained_s = time.monotonic()
        self._counted_s = -math.inf

    async def run(self) -> AsyncGenerator[MapResult]:
        """Run the batch, and yield all results in order, including those of earlier runs."""
        state = None
        try:
            self._state = state = await self._waits.run(partial(BatchState, self.path))
            self._pid = os.getpid()
            await self._prepare()
            index = 0
            is_running = True
            while is_running:
                is_running = await self._advance()
                while result := state.result(
                    index, is_final=is_running, keeps_json=self._keeps_json
                ):
                    result = self._for_caller(result)
                    self.requests.on_close.add(self._release)
                    try:
                        yield result
                    finally:
                        with self._flushing:
                            self.requests.on_close.discard(self._release)
                    if self._released:
                        self._state = state = await self._waits.run(partial(BatchState, self.path))
                        if state.version() != self._released:
                            why = f"another run has continued the batch in {self.path}"
                            raise Refused(why, hint="call `map` again to get all results")
                        self._released = None
                    index += 1
                    await self._checkpoint(index)
                if is_running:
                    await self._collect(list(self._open.values()), POLL_S)
            if self._mismatches:  # the last ones were found after the last report
                self._report(self._failed())
            if self._stop and state.counts["pending"]:
                raise self._stop
        except apsw.BusyError:
            why = f"the batch is already running: {self.path} is locked"
            raise Refused(why, hint="wait for the other run, or interrupt it") from None
        except apsw.Error as failure:
            hint = "check the path and the free space; if the file is damaged, move it away"
            raise UsageError(
                f"could not use the state file {self.path}: {failure}", hint=hint
            ) from failure
        finally:
            if state is not None:
                with self._flushing:
                    state.close()

    def _release(self) -> None:
        """Unlock the state file while the caller has a result, since it may never ask for more."""
        with self._flushing:
            if self._release in self.requests.on_close and self._pid == os.getpid():
                self.requests.on_close.discard(self._release)
                self._released = object()  # matches no version, in case the commit fails
                with closing(self._state), suppress(apsw.Error):
                    self._state.commit()
                    self._released = self._state.version()

    def _for_caller(self, result: MapResult) -> MapResult:
        """Add what the state file does not store with a result: its origin and its typed value."""
        if self.cancel and (name := json.loads(self._state.input(result["index"])).get("filename")):
            result["input_file"] = name  # this run has not read the inputs
        if self._reader and "error" not in result:
            result = results.with_value(result, self._reader)
            if "error" in result:
                self._mismatches += 1
        return self._source.with_origin(result)

    async def _prepare(self) -> None:
        """Begin a batch, or check that the stored one matches and catch up with its tasks."""
        sent = await self._call(operations.send_many, self.target, [])
        self._mark = sent["mark"]
        caller = f"client {sent['client']}" if sent["client"] else "owner"
        given = BatchBinding(auto_id(os.urandom(16)), sent["node"], caller, sent["target"])
        stored = self._state.binding
        if stored is None and (self.cancel or self.retry_failed):
            why = f"no batch was found at {self.path}"
            raise UsageError(why, hint="name the same `state` as in the first run")
        self._binding = stored or given
        if stored is None or self.restart:
            await self._begin(given)
            return
        for name in ("node", "caller", "target"):
            if getattr(stored, name) != getattr(given, name):
                why = f"{self.path} belongs to a batch with another {name}: {getattr(stored, name)}"
                raise UsageError(why, hint=RESTART_HINT)
        await self._catch_up()
        if not self.cancel:
            await self._compare_inputs()
            return
        await self._cancel(self._open.values())
        end_s = time.monotonic() + CANCEL_S
        while self._open and time.monotonic() < end_s:
            await self._collect(list(self._open.values()), POLL_S)

    async def _begin(self, binding: BatchBinding) -> None:
        if self._state.counts["open"] and self._binding.node == binding.node:
            with suppress(Refused, UsageError):  # the earlier target may no longer exist
                await self._catch_up()
        self._binding = binding
        self._state.begin(binding)
        for index, value in enumerate(self._source):
            self._state.put_input(index, await self._source.encode(index, value))
            await self._checkpoint(index)
        await self._cancel(self._open.values())
        self._open.clear()

    async def _catch_up(self) -> None:
        """Find out what became of earlier attempts, and queue those that this run repeats."""
        for start in range(0, self._state.counts.total(), PAGE):
            page = self._state.attempts(start, PAGE)
            opened = [attempt for attempt in page if attempt.status == "open"]
            self._open |= {attempt.index: attempt for attempt in opened}
            await self._send([attempt for attempt in opened if not attempt.task_id], is_lookup=True)
            # A late result can replace an outcome, so reread a task before it is repeated.
            reread = {"open", "failed", "unknown"} if self.retry_failed else {"open"}
            unread = [attempt for attempt in page if attempt.task_id and attempt.status in reread]
            while unread and len(rest := await self._collect(unread, 0.0)) < len(unread):
                unread = rest
            repeated = [
                attempt
                for attempt in page
                if attempt.status in self._repeated
                and not _is_rejection(self._state.result(attempt.index, is_final=True))
            ]
            if self.retry_failed and self._reader:
                for attempt in self._state.attempts(start, PAGE, completed=True):
                    result = self._state.result(attempt.index, is_final=True)
                    if result and "error" in results.with_value(result, self._reader):
                        repeated.append(attempt)
            for attempt in repeated:
                attempt.retries = 0
                self._state.save(attempt, "pending")
            await self._checkpoint(start)

    async def _compare_inputs(self) -> None:
        total = self._state.counts.total()
        count = 0
        for index, value in enumerate(self._source):
            count += 1
            part = await self._source.encode(index, value)
            if index >= total and self.append:
                self._state.put_input(index, part)
            if index < total and part != (stored := self._state.input(index)):
                statuses = [attempt.status for attempt in self._state.attempts(index, 1)]
                is_pending = statuses == ["pending"]
                if not ((self.retry_failed and is_pending) or is_same_input(part, stored)):
                    why = f"{self._source.describe(index)} has changed since the batch began"
                    hint = "only a failed input may change, with retry_failed=True"
                    raise UsageError(why, hint=f"{hint}; or {RESTART_HINT}")
                if is_pending:
                    self._state.put_input(index, part)
            await self._checkpoint(index)
        if count != self._state.counts.total():
            why = f"the number of inputs has changed from {total:,} to {count:,}"
            append = "add append=True to run only the new inputs; or " if count > total else ""
            raise UsageError(why, hint=append + RESTART_HINT)

    async def _cancel(self, attempts: Iterable[InputAttempt]) -> None:
        # Newest first, or a queued task would start when the one before it ends.
        for task_id in reversed([attempt.task_id for attempt in attempts if attempt.task_id]):
            with suppress(NotFound):
                await self._call(operations.cancel, task_id)

    async def _advance(self) -> bool:
        """Commit the new results and attempts, and send those. Return False at the end."""
        counts = self._state.counts
        is_stopped = self.cancel or (self._stop and counts["pending"])
        self._pause = ""
        attempts = await self._claim() if counts["pending"] and not is_stopped else []
        is_running = not is_stopped and bool(counts["pending"] or counts["open"])
        await self._waits.run(self._commit)
        # Count before sending, so that the first report has only the results of earlier runs.
        failed = self._failed()
        if attempts and self._source.files:  # the uploads may take minutes
            self._report(failed)
        await self._send(attempts, is_lookup=False)
        self._report(failed)
        return is_running

    def _failed(self) -> int:
        counts = self._state.counts
        return counts["failed"] + counts["unsent"] + counts["unknown"] + self._mismatches

    def _report(self, failed: int) -> None:
        if self.on_progress:
            counts = self._state.counts
            completed = counts["completed"] - self._mismatches
            waiting = (self._waiting[0], self._pause, "") if self._pause else self._waiting
            self.on_progress(
                MapProgress(counts.total(), completed, failed, counts["open"], *waiting)
            )
        elif self._pause:
            warnings.warn(self._pause, RuntimeWarning, stacklevel=1)

    def _commit(self) -> None:
        with self._flushing:
            self._state.commit()

    async def _claim(self) -> list[InputAttempt]:
        """Record as many new attempts as the window and the receivers have room for."""
        if time.monotonic() >= self._counted_s + RECOUNT_S:
            self._counted_s = time.monotonic()
            self._state.merge_unexpired(
                await self._call(operations.unexpired, self._binding.target)
            )
        unexpired, until_s = self._state.most_unexpired(time.time())
        if unexpired >= UNEXPIRED_MAX:
            self._pause = (
                f"the batch is paused until {time.strftime('%a %H:%M', time.localtime(until_s))}: "
                f"a receiver remembers {unexpired:,} unexpired tasks of this node, near its limit"
            )
        room = min(self.jobs, UNEXPIRED_MAX - unexpired) - len(self._open)
        size_bytes = sum(map(self._counted_bytes, self._open.values()))
        claimed = []
        for attempt in self._state.due(time.time(), room):
            size_bytes += self._counted_bytes(attempt)
            if size_bytes > OPEN_BYTES_MAX:
                break
            attempt.serial += 1
            attempt.mark = self._mark
            attempt.task_id = None
            attempt.is_inherited = False
            self._state.save(attempt, "open")
            self._open[attempt.index] = attempt
            claimed.append(attempt)
        return claimed

    def _counted_bytes(self, attempt: InputAttempt) -> int:
        """Return an input's size, rounded up as in the blob quota if it must be uploaded."""
        if file := self._source.files.get(attempt.index):
            return max(file.blob.size, COUNTED_BYTES_MIN)
        size_bytes = attempt.size_bytes
        return max(size_bytes, COUNTED_BYTES_MIN) if size_bytes > INLINE_BYTES_MAX else size_bytes

    async def _send(self, attempts: list[InputAttempt], *, is_lookup: bool) -> None:
        """Submit `attempts` in as few requests as possible. A lookup only finds their tasks."""
        group: dict[int, dict[str, Any]] = {}  # messages by index
        group_bytes = 0
        for attempt in attempts:
            try:
                parts = [] if is_lookup else [await self._part(attempt.index)]
            except (Denied, UsageError) as refusal:
                # The input has a secret, exceeds the quota, or is a file that has changed.
                self._fail(attempt, "refused", str(refusal))
                continue
            message = {
                "message_id": f"{self._binding.id}-{attempt.index}-{attempt.serial}",
                "parts": parts,
                "since": attempt.mark if is_lookup else "",
            }
            size_bytes = len(json.dumps(message)) + len(attempt.mark)
            if group and group_bytes + size_bytes > REQUEST_BYTES_MAX:
                await self.requests.with_retries(partial(self._submit, group, is_lookup=is_lookup))
                group = {}
                group_bytes = 0
            group[attempt.index] = message
            group_bytes += size_bytes
            # Until a task refers to it, an upload can expire on a slow link, and would hold its
            # share of the quota for ten minutes if this process died.
            if parts and "url" in parts[0]:
                await self.requests.with_retries(partial(self._submit, group, is_lookup=False))
                group = {}
                group_bytes = 0
        if group:
            await self.requests.with_retries(partial(self._submit, group, is_lookup=is_lookup))

    async def _part(self, index: int) -> dict[str, Any]:
        """Return an input's message part, after uploading its content if that is large."""
        if file := self._source.files.get(index):
            return await file.upload(self.requests)
        encoded = self._state.input(index)
        part: dict[str, Any] = json.loads(encoded)
        if len(encoded) > INLINE_BYTES_MAX:
            kind = kind_of(part)
            content = part.pop(kind) if kind == "text" else guest_json.write(part.pop(kind))
            upload = partial(self.requests.store, kind, content.encode())
            part |= await self.requests.with_retries(upload)
        return part

    async def _submit(self, group: dict[int, dict[str, Any]], *, is_lookup: bool) -> None:
        is_large = self._state.counts.total() > LARGE_INPUTS
        passed = {
            "target": self._binding.target,
            "messages": [dict(message) for message in group.values()],
            "expires_s": self.expires_s or (LARGE_EXPIRES_S if is_large else None),
            "at_least_once": self.at_least_once and self._binding.target.startswith("@"),
            "only_known": is_lookup,
            "prefetch": self.prefetch and self._binding.target.startswith("@"),
        }
        # If the reply is lost, the node may run and delete these tasks before they are repeated.
        for index, message in group.items():
            message["since"] = self._open[index].mark
        sent = await self.requests.call(operations.send_many, passed)
        self._mark = sent["mark"]
        for index, task in zip(group, sent["tasks"], strict=True):
            attempt = self._open[index]
            if task["status"] == "stored":
                attempt.task_id = task["id"]
                self._state.save(attempt, "open")
            elif task["status"] == "unknown":
                self._fail(attempt, "unknown", _FORGOTTEN)
            elif task["status"] == "full" or is_lookup:
                attempt.serial -= 1  # the node never stored it, so it keeps its message ID
                self._state.save(self._open.pop(index), "pending")
                self._pause = task["why"]
            else:
                self._fail(attempt, "refused", task["why"])

    async def _collect(self, attempts: list[InputAttempt], wait_s: float) -> list[InputAttempt]:
        """Wait for some of `attempts` to end, record their results, and return the others."""
        if not attempts:
            await self._waits.sleep(wait_s)
            return []
        rest = {attempt.task_id: attempt for attempt in attempts}
        explain = bool(self.on_progress) and time.monotonic() >= self._explained_s + POLL_S
        timing = {"wait_s": wait_s, "count": max(1, len(rest) // 2), "gather_s": GATHER_S}
        found = await self._call(operations.wait_many, list(rest), explain=explain, **timing)
        for task_id in found["missing"]:
            attempt = rest.pop(task_id)
            if attempt.status == "open":
                self._end(
                    attempt,
                    "unknown",
                    results.failure(attempt.index, task_id, "unknown", _FORGOTTEN),
                )
        for ended in found["ended"]:
            task = ended["task"]
            attempt = rest.pop(task["id"])
            if attempt.status == "open" and ended["outcome"] != "unsent":
                self._state.add_unexpired(task["peer"], forgotten_ms(task["expires_ms"]))
            self._end(attempt, *await self._outcome(attempt.index, ended), code=ended["code"])
        is_long = self._state.counts["pending"] >= PREFETCH_NOTE_INPUTS
        if found.get("notices") and is_long and not self.prefetch:
            self.requests.notices.update("read", f"batch {self._binding.id}", found["notices"])
        if explain or not rest:
            self._waiting = (found["for_person"], found["why"], found["hint"])
        if explain:
            self._explained_s = time.monotonic()
        return list(rest.values())

    async def _outcome(self, index: int, ended: operations.CollectedTask) -> tuple[str, MapResult]:
        task = ended["task"]
        if ended["outcome"] != "completed":
            status = ended["outcome"]
            code = "unknown" if status == "unknown" else ended["code"]
            if (status, code) == ("unsent", "cancelled") and not task["peer"].startswith("@"):
                status = "failed"  # only `retry_failed` undoes the cancellation
            why = task["why"] or task["text"] or code
            return status, results.failure(index, task["id"], code, why, task["state"])
        folder = self.path.with_name(f"{self.path.name.removesuffix('.state')}.files")
        try:
            return "completed", await results.answer(self.requests, index, task, folder)
        except (NotFound, CommandFailed, Malformed) as failure:
            why = f"the task completed, but its answer could not be read: {failure}"
            return "unknown", results.failure(index, task["id"], "unknown", why)

    def _fail(self, attempt: InputAttempt, code: str, why: str) -> None:
        """End an attempt for which the node has no task."""
        result = results.failure(attempt.index, attempt.task_id, code, why)
        self._end(attempt, "unknown" if code == "unknown" else "unsent", result)

    def _end(
        self, attempt: InputAttempt, status: str, result: MapResult, *, code: str = ""
    ) -> None:
        """Record an attempt's result, and decide whether to retry it or to stop the batch."""
        self._open.pop(attempt.index, None)
        is_answer = status == "completed" or _is_rejection(result)
        if is_answer:
            self._failures = 0
        elif not (attempt.has_result or attempt.is_inherited or self.keep_going):
            self._failures += 1
            if self._failures == FAILURES_MAX:
                self._stop = BatchStopped(FAILURES_MAX, self._source.with_origin(result))
        # An unknown outcome keeps the code of the failure that the agent's node reported, if any.
        is_reported = status == "unknown" and code not in {"", "unknown", "expired"}
        is_safe = status == "failed" or (is_reported and self.at_least_once)
        may_retry = is_safe and code not in {"invalid-input", "cancelled", "rejected"}
        if attempt.is_inherited and status in self._repeated and not is_answer:
            attempt.retries = 0
            status = "pending"
        elif may_retry and attempt.retries < self.retries:
            attempt.retries += 1
            attempt.due_s = time.time() + BACKOFF.pause_s(attempt.retries)
            status = "pending"
        self._state.save(attempt, status, result)

    async def _call(self, operation: Operation[..., Any], *args: Any, **kwargs: Any) -> Any:
        call = partial(self.requests.call, operation, operation.bind(*args, **kwargs))
        return await self.requests.with_retries(call)

    async def _checkpoint(self, index: int) -> None:
        if index % PAGE == 0:
            await self._waits.sleep(0)


def _is_rejection(result: MapResult | None) -> bool:
    return result is not None and result.get("code") == "rejected"
