"""Tasks for other agents."""

# ruff: noqa: ASYNC109 - `timeout` limits the other agent, and is not a cancellation scope

import json
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, overload

from akshi_values import Cancelled, Ended, Fault, Json, Message, Parts, is_file, joined
from wit_world.imports import a2a as _a2a

from akshi._cleanup import wait_for_requests
from akshi._files import _loaded, _parts, _written
from akshi._first_read import _as_first_read
from akshi._host import _TIMEOUT_MS_MAX, _checked_ms, _named, _plain, _timeout_ms, runtime
from akshi._turns import _async

if TYPE_CHECKING:
    from akshi_schema.convert import Shape

_TARGETS_MAX = 256  # the node's limit for one wait


class a2a:
    """Delegate tasks to agents on this node or others. This needs the `a2a` capability."""

    if TYPE_CHECKING:

        @overload
        @staticmethod
        def request[ResultT](
            target: str,
            data: object,
            *,
            files: Sequence[Json] = (),
            returns: type[ResultT],
            timeout: float | None = None,
        ) -> ResultT: ...

        @overload
        @staticmethod
        def request(
            target: str,
            data: object,
            *,
            files: Sequence[Json] = (),
            returns: object = None,
            timeout: float | None = None,
        ) -> Any: ...

    @staticmethod
    def request(
        target: str,
        data: object,
        *,
        files: Sequence[Json] = (),
        returns: object = None,
        timeout: float | None = None,
    ) -> Any:
        """Send `data` to another agent as JSON, wait, and return the JSON of its result.

        `data` may contain dataclasses, dates, decimals and enums. With `returns`, the result is
        converted to that type, and unknown keys are ignored. `files` are items of `task.files` or
        results of `akshi.files.part`, and the other agent finds them in its `task.files`.

        Raises:
            Fault: The task did not complete. The code is the task's, such as "invalid-input" or
                "rejected". It is "unknown" if an action of the task may or may not have happened,
                "input-required" if it asked a question, and "invalid-result" if its result does not
                match `returns`.
            TimeoutError: There was no result within `timeout` seconds. The task is cancelled.
            Cancelled: This task was cancelled, and so was the other. If that one completes anyway,
                its result is returned instead, and this task's next call raises.
        """
        from akshi_schema import convert

        shape = convert.shape_of(Any if returns is None else returns)
        timeout_ms = _TIMEOUT_MS_MAX if timeout is None else _timeout_ms(timeout)
        task_id = a2a.send(target, _request_parts(data, files))
        results = wait_for_requests(
            lambda timeout_ms: {target: a2a.wait([task_id], timeout_ms)}, timeout_ms, [task_id]
        )
        return _result_of(target, task_id, results[target], shape)

    @staticmethod
    def request_all(
        targets: Iterable[str],
        data: object,
        *,
        files: Sequence[Json] = (),
        returns: object = None,
        timeout: float | None = None,
    ) -> dict[str, Any]:
        """Send the same request to up to 256 agents, and wait for all of them.

        Return a dict in the order of `targets`. Each value is what `request` would have returned,
        or the `Fault` or `TimeoutError` that it would have raised. `timeout` limits the whole wait,
        and the tasks that are unfinished by then are cancelled.

        Raises:
            Fault: This agent lacks the `a2a` capability, or the wait would deadlock.
        """
        from akshi_schema import convert

        if isinstance(targets, str):
            raise TypeError(f"the targets must be a list of agents, but got {_named(targets)}")
        answers: dict[str, Any] = dict.fromkeys(targets)
        if len(answers) > _TARGETS_MAX:
            raise ValueError(f"expected at most {_TARGETS_MAX} targets, but got {len(answers)}")
        shape = convert.shape_of(Any if returns is None else returns)
        timeout_ms = _TIMEOUT_MS_MAX if timeout is None else _timeout_ms(timeout)
        parts = _request_parts(data, files)
        sent: dict[str, str] = {}

        def wait_for_all(timeout_ms: int) -> dict[str, Ended | None]:
            # The node keeps the deadline. Timeouts from a clock here could differ in a replay.
            runtime.call(_a2a.wait, json.dumps({"all": list(sent.values())}), timeout_ms)
            return {target: a2a.wait([task_id], 0) for target, task_id in sent.items()}

        for target in answers:
            try:
                sent[target] = a2a.send(target, parts)
            except Fault as fault:
                if fault.code in ("capability-denied", "cancelled"):  # not about this target
                    raise
                answers[target] = fault
            except Cancelled:
                if sent:  # these may complete, and the caller will not learn of that
                    runtime.state().cancellation.doubts.add("only some requests were sent")
                raise
        results = wait_for_requests(wait_for_all, timeout_ms, sent.values()) if sent else {}
        for target, task_id in sent.items():
            try:
                answers[target] = _result_of(target, task_id, results[target], shape)
            except (Fault, TimeoutError) as error:
                answers[target] = error
        return answers

    @staticmethod
    def send(
        target: str, message: str | Parts, *, continues: bool = False, is_new_job: bool = False
    ) -> str:
        """Send a task to another agent, and return the task's ID without waiting for it.

        `target` is `self/agent`, `petname/agent`, `did:key:…/agent`, or `@tag/agent` for a pool.

        With `continues`, all such tasks from this conversation to `target` form one conversation,
        and the task's sender sees their progress. If the other node is offline, `wait` soon returns
        None, and the node posts the result into the owner's conversation when it arrives. If it
        posts a question instead, the next such message is the reply, unless `is_new_job` is set.
        """
        parts = _written(_parts(message))
        key = "new_job" if is_new_job else "continue"
        return runtime.call(_a2a.send, target, f'{{"{key}":{parts}}}' if continues else parts)

    @staticmethod
    def is_at_work(task_id: str) -> bool:
        """Return whether the other agent has started the task, and its node is reachable."""
        return runtime.call(_a2a.wait, json.dumps({"at_work": [task_id]}), 0) == "true"

    @staticmethod
    def wait(ids: Sequence[str], timeout_ms: int) -> Ended | None:
        """Wait until one of the tasks finishes or asks a question. Return None on timeout."""
        task = json.loads(runtime.call(_a2a.wait, json.dumps(list(ids)), _checked_ms(timeout_ms)))
        if task is None:
            return None
        status = task["status"]
        parts = [
            part for artifact in task.get("artifacts") or () for part in artifact.get("parts", ())
        ]
        status_parts = (status.get("message") or {}).get("parts", [])
        parts = status_parts if status["state"] == "TASK_STATE_INPUT_REQUIRED" else parts
        metadata = task.get("metadata") or {}
        code = str(metadata.get("code", ""))
        if metadata.get("inDoubt") or code == "interrupted":
            code = "unknown"
        return Ended(task["id"], status["state"], _loaded(parts), joined(status_parts), code)

    @staticmethod
    def reply(task_id: str, message: str | Parts) -> None:
        """Reply to a task's question (`Ended.question`). Call `wait` again for its result."""
        runtime.call(_a2a.send, task_id, _written(_parts(message)))

    @staticmethod
    def relay(task_id: str) -> Message | None:
        """Have the user who sent this task answer a subtask's question, and return the reply.

        The node passes both on unchanged, so this needs no approval. Return None if the subtask
        stops waiting for a reply.
        """
        found = json.loads(runtime.call(_a2a.wait, json.dumps({"relay": task_id}), 0))
        if found is None:
            return None
        reply = Message.read(found)
        _loaded(reply.parts)
        return reply

    @staticmethod
    def cancel(task_id: str) -> None:
        """Request cancellation of a task created by `send`. `wait` returns its final state."""
        runtime.call(_a2a.cancel, task_id)

    if TYPE_CHECKING:  # `_async` cannot carry overloads

        @overload
        @staticmethod
        async def request_async[ResultT](
            target: str,
            data: object,
            *,
            files: Sequence[Json] = (),
            returns: type[ResultT],
            timeout: float | None = None,
        ) -> ResultT: ...

        @overload
        @staticmethod
        async def request_async(
            target: str,
            data: object,
            *,
            files: Sequence[Json] = (),
            returns: object = None,
            timeout: float | None = None,
        ) -> Any: ...

    @staticmethod
    async def request_async(
        target: str,
        data: object,
        *,
        files: Sequence[Json] = (),
        returns: object = None,
        timeout: float | None = None,
    ) -> Any:
        """Call `request` without blocking the event loop."""
        return await _async(a2a.request)(
            target, data, files=files, returns=returns, timeout=timeout
        )

    request_all_async = staticmethod(_async(request_all))
    send_async = staticmethod(_async(send))
    wait_async = staticmethod(_async(wait))
    reply_async = staticmethod(_async(reply))
    cancel_async = staticmethod(_async(cancel))


def _request_parts(data: object, files: Sequence[Json]) -> Parts:
    parts = list(files)
    for part in parts:
        if not (isinstance(part, dict) and is_file(part)):
            raise TypeError(
                "files must be a list of items from task.files or akshi.files.part, but has "
                + _named(part)
            )
    return [{"data": _plain(data)}, *parts]


def _result_of(target: str, task_id: str, ended: Ended | None, shape: Shape) -> Any:
    """Return the result of a request after its wait, or raise as `a2a.request` does."""
    from akshi_schema import convert

    if ended is None:
        a2a.cancel(task_id)
        raise TimeoutError(f"{target} did not answer in time")
    if ended.question is not None:
        a2a.cancel(task_id)
        raise Fault("input-required", f"{target} asked a question; use a2a.send and a2a.reply")
    if not ended.completed:
        raise Fault(ended.code or "unknown", f"{target}: {ended.why}")
    try:
        result = shape.read_parts(ended.parts, convert.RESULT)
    except convert.Mismatch as mismatch:
        raise Fault("invalid-result", f"the result of {target}: {mismatch}") from None
    return _as_first_read(result, shape.classes, task_id)
