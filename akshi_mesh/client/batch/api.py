"""The public types of `map`, and the definitions that the command and the node share with it."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, NotRequired, TypedDict

from akshi_mesh.errors import CommandFailed

JOBS: Final = 64  # keeps a small pool busy, and bounds the inputs that a bad release can fail
JOBS_MAX: Final = 2_000  # one request waits for all open tasks
RESTART_HINT: Final = "choose another `state`, or add restart=True to run every input again"


class MapResult(TypedDict):
    """The result for one input of a batch.

    Attributes:
        index: The input's position, from 0.
        id: The ID of its latest task, or None if that is not known.
        state: The A2A state, such as ``TASK_STATE_COMPLETED``.
        data: The answer's data part, or a list if it has several.
        files: Each has a `name`, a `media_type`, and the `path` of a saved copy or else a `url`.
        error: Why the task did not complete.
        code: The error's code, such as ``invalid-input``. With ``unknown``, the task may have run.
        value: With `returns`, the answer as that type. A mismatch has the code ``invalid-result``.
        input_file: The name of the attached file, if the input is one.
        line: The line on which a failed input starts in the file of `task map`.
    """

    index: int
    id: str | None
    state: str
    text: NotRequired[str]
    data: NotRequired[Any]
    files: NotRequired[list[dict[str, str]]]
    error: NotRequired[str]
    code: NotRequired[str]
    value: NotRequired[Any]
    input_file: NotRequired[str]
    line: NotRequired[int]


class MapProgress(NamedTuple):
    """The counts of a batch's inputs, including those of earlier runs.

    Attributes:
        for_person: How many open tasks wait for an approval, a reply or `task resume`.
        why: The reason why the batch or one of its tasks is waiting, or empty.
    """

    total: int
    completed: int
    failed: int
    open: int
    for_person: int
    why: str
    hint: str


class MapOptions(TypedDict, total=False):
    """The keyword arguments of `map`. All but `on_progress` are options of `task map` too.

    Attributes:
        jobs: The maximum number of open tasks, by default 64.
        retries: How often to repeat a failure that the agent's node reported, except bad input.
        at_least_once: Reassign a pool task if its member is lost, and let `retry_failed` repeat
            unknown outcomes. An input may then run twice.
        prefetch: Let a pool member whose recent tasks were short take several at a time. That is
            faster, but a few inputs can wait behind a slow one while another member is idle.
        retry_failed: Send the failed inputs again. They may have been corrected.
        append: Accept new inputs after the earlier ones, and run them.
        keep_going: Do not stop after 20 failures in a row.
        restart: Cancel and forget the earlier batch, and run every input again.
        cancel: Cancel the open tasks, and send nothing.
        expires_s: Each task's lifetime. The default is a day, or an hour above 10,000 inputs.
        on_progress: Called after each group of results, and about once a second while waiting.
    """

    jobs: int
    retries: int
    at_least_once: bool
    prefetch: bool
    retry_failed: bool
    append: bool
    keep_going: bool
    restart: bool
    cancel: bool
    expires_s: float | None
    on_progress: Callable[[MapProgress], object]


class BatchStopped(CommandFailed):
    """Too many inputs failed in a row. The `result` attribute is the last one's `MapResult`."""

    def __init__(self, count: int, result: MapResult) -> None:
        retry = "retry_failed=True"
        if result.get("code") == "unknown":
            retry += " and at_least_once=True, which may run inputs twice"
        super().__init__(
            f"the batch stopped after {count} failures in a row; {describe_failure(result)}",
            hint=f"fix the cause and repeat it with {retry}, or add keep_going=True",
        )
        self.result = result


def describe_failure(result: MapResult) -> str:
    name = describe_input(result["index"], result.get("line"), result.get("input_file"))
    return f"{name}: {result['error']}"


def describe_input(index: int, line: int | None, file: str | None) -> str:
    position = f"input {index} (counting from 0)"
    origin = f"line {line}" if line else file
    return f"{origin}, {position}" if origin else position
