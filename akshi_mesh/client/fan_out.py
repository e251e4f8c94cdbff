"""Send one request to every node that has a tag, and collect the answers until a deadline."""

import math
import warnings
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.api.connection import Blocking
from akshi_mesh.api.errors import BadRequest, Denied, NotFound, Unavailable
from akshi_mesh.client.errors import InputRequired, NotCompleted, TaskTimeout
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.tasks import MessageOptions, TaskSession, before_sending, check_options
from akshi_mesh.errors import Error, Unreachable, UsageError
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from akshi_mesh.features.task.operations import TaskInfo

# The tasks expire this long after the deadline, in case the caller dies before it cancels them. It
# equals the clock skew that the mesh allows, so that no receiver sees a task as expired too early.
EXPIRY_MARGIN_S: Final = 300.0


async def request_each(
    requests: RequestSender,
    target: str,
    data: object,
    *,
    returns: object,
    wait_s: float,
    options: MessageOptions,
) -> dict[str, Any]:
    from akshi_mesh.client.values import ResultReader

    check_options("request_all", options, MessageOptions.__optional_keys__)
    # The blocking client adds two frames: its wrapper and `run_blocking`.
    caller_level = 5 if isinstance(requests.waits, Blocking) else 3
    with before_sending(options):
        if not 0 < wait_s < math.inf:
            raise UsageError(f"wait_s must be a positive number of seconds, not {wait_s}")
        reader = ResultReader(returns)
        preparation = TaskSession(requests, math.inf, None)
        recipients = await preparation.recipients(target)
        for note in recipients["notes"]:
            warnings.warn(f"{target}: {note}", RuntimeWarning, stacklevel=caller_level)
        content = await preparation.data_content(data, options.get("files", ()))

    session = TaskSession(requests, wait_s, None)
    answers: dict[str, Any] = dict.fromkeys(recipients["targets"])
    tasks: dict[str, TaskInfo] = {}
    for name, agent in recipients["targets"].items():
        sent = await _send(session, agent, content, options)
        if isinstance(sent, Error):
            answers[name] = sent
        else:
            tasks[name] = sent

    # The tasks run concurrently and share the deadline, so waiting for them in turn costs no time.
    for name, task in tasks.items():
        with suppress(NotCompleted, TaskTimeout, NotFound):  # reported below
            tasks[name] = await session.completed(task)
    for name, task in list(tasks.items()):
        try:
            tasks[name] = task if task["final"] else await _completed_or_canceled(session, task)
        except (NotCompleted, TaskTimeout, NotFound) as error:
            answers[name] = error
            del tasks[name]

    # Download last, so that a large answer does not delay a cancellation.
    for name, task in tasks.items():
        try:
            answers[name] = reader.read(
                task, await requests.loaded_parts(await session.completed(task))
            )
        except Unavailable:  # this concerns the caller's own node
            raise
        except Error as error:
            answers[name] = error
    return answers


async def _send(
    session: TaskSession, agent: str, content: dict[str, Any], options: MessageOptions
) -> TaskInfo | Error:
    """Send one of the tasks, and return it, or else the reason why it was not sent."""
    if left_s := session.left_s():
        expiring = {**options, "expires_s": left_s + EXPIRY_MARGIN_S}
        try:
            return await session.send(agent, content, expiring, wait_s=0.0)
        except (BadRequest, Denied, NotFound) as refusal:
            return refusal
    error = Unreachable(f"the task could not be sent within {session.wait_s:g} s")
    error.may_have_run = False
    return error


async def _completed_or_canceled(session: TaskSession, task: TaskInfo) -> TaskInfo:
    """Return the task if it has completed by now. Otherwise cancel it, and raise the reason."""
    try:
        return await session.completed(await session.get(task["id"]))
    except TaskTimeout as timeout:
        task = await session.cancel(task["id"])
        if task["state"] == TaskState.COMPLETED:
            return task
        # The cancellation replaces the reason why the task was waiting, which is more useful.
        canceled = {**task, "why": timeout.task["why"], "hint": timeout.hint}
        raise TaskTimeout(canceled, session.wait_s, is_canceled=True) from None
    except InputRequired as asked:
        await session.cancel(task["id"])
        asked.hint = "the task was canceled; to answer this node, use request(..., on_question=...)"
        raise
