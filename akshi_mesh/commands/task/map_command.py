"""The `task map` command: its options, output file and progress bar."""

import os
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated, Any, Final, Literal

from akshi_mesh.cli import output
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.shortened import same_command
from akshi_mesh.client import connect
from akshi_mesh.client.batch.api import (
    JOBS,
    JOBS_MAX,
    RESTART_HINT,
    BatchStopped,
    MapProgress,
    MapResult,
    describe_failure,
)
from akshi_mesh.client.batch.json_text import JsonText, encode_result
from akshi_mesh.config.time_text import span_s
from akshi_mesh.errors import CommandFailed, OperatorError, Unreachable, UsageError
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import columns

if TYPE_CHECKING:
    from akshi_mesh.client.batch.inputs import InputFile

FORMATS: Final = {
    **dict.fromkeys(("", ".txt"), "lines"),
    **dict.fromkeys((".jsonl", ".ndjson"), "jsonl"),
    **dict.fromkeys((".csv", ".tsv"), "csv"),
}
OWN_SUFFIXES: Final = ("", ".state", ".state-journal", ".files")  # after the name of the output
STALLED_S: Final = 5.0  # after this long without a result, say why the batch waits
RATE_SAMPLES: Final = 60  # the time left is based on this many samples, a second or more apart
BAR_COLUMNS: Final = 20

Target = Annotated[str, Argument("TARGET", help="name/agent, self/agent, or a pool: @tag/agent.")]
File = Annotated[
    Path, Argument("FILE", help="A .txt, .jsonl, .csv or .xlsx file, a folder, or - for stdin.")
]
Output = Annotated[
    Path, Option("-o", "--output", metavar="PATH", help="Write the results here, as JSON Lines.")
]
Format = Annotated[
    Literal["lines", "jsonl", "csv", "xlsx"] | None,
    Option("--format", help="Format of FILE. Default: by its extension."),
]
Encoding = Annotated[str | None, Option(metavar="NAME", help="Encoding of FILE, such as cp1252.")]
KeepQuotes = Annotated[
    bool | None,
    Option(
        "--keep-quotes/--no-keep-quotes", help="Treat double quotes in lines and cells as text."
    ),
]
Sheet = Annotated[str | None, Option(metavar="NAME", help="The sheet of a workbook.")]
HeaderLine = Annotated[int | None, Option(min=1, help="The line or row with the column names.")]
Jobs = Annotated[int, Option(min=1, max=JOBS_MAX, help="Maximum number of open tasks.")]
Retries = Annotated[int, Option(min=0, help="Repeat a failed task, unless its input was invalid.")]
AtLeastOnce = Annotated[
    bool, Option(help="Let an input run twice if its pool member is lost or its outcome unknown.")
]
Prefetch = Annotated[
    bool, Option(help="Let pool members queue short tasks. Some may wait behind a slow one.")
]
Expires = Annotated[
    str | None, Option(metavar="TIME", help="Task lifetime. Default: 24h, or 1h in a large batch.")
]


def map_inputs(
    session: Session,
    target: Target,
    file: File,
    *,
    path: Output,
    file_format: Format = None,
    encoding: Encoding = None,
    keep_quotes: KeepQuotes = None,
    sheet: Sheet = None,
    header_line: HeaderLine = None,
    jobs: Jobs = JOBS,
    retries: Retries = 0,
    at_least_once: AtLeastOnce = False,
    prefetch: Prefetch = False,
    expires: Expires = None,
    keep_going: Annotated[bool, Option(help="Do not stop after 20 failures in a row.")] = False,
    retry_failed: Annotated[bool, Option(help="Resend failed inputs, corrected or not.")] = False,
    append: Annotated[bool, Option(help="Run the inputs added to the end of FILE.")] = False,
    restart: Annotated[bool, Option(help="Discard the results, and run all inputs again.")] = False,
    cancel: Annotated[bool, Option(help="Cancel the open tasks, and send nothing.")] = False,
) -> None:
    """Run an agent on each line, table row or file of a folder.

    The agent gets a line of text in `task.text`, and a row or a JSON line in `task.data`, or as
    its argument if it has `@akshi.typed`. It gets a folder's file in `task.files`.

    The output has one line per input, in order and numbered from 0. Repeat the command to resume
    it: PATH.state records each task, so no input runs twice.

    To use several nodes, tag each with `trust add NAME --tag TAG`, and send to @TAG/AGENT. To
    include this node, run `trust add self --tag TAG`.

    Example: akshi-node task map self/reader questions.txt --output answers.jsonl
    """
    _check_target(target)
    state = _state_path(file, path, restart=restart)
    session.node()  # waits for a node that is starting
    try:
        with ExitStack() as stack:
            report = stack.enter_context(_reporting(path))
            open_inputs = partial(_open_inputs, stack, file, path, file_format, encoding)
            inputs = [] if cancel else open_inputs(keep_quotes=keep_quotes)
            _prepare(stack, session, target, inputs, sheet=sheet, header_line=header_line)
            results = stack.enter_context(connect(home=session.home.path)).map(
                target,
                inputs,
                state=state,
                returns=JsonText,
                jobs=jobs,
                retries=retries,
                at_least_once=at_least_once,
                prefetch=prefetch,
                retry_failed=retry_failed,
                append=append,
                keep_going=keep_going,
                restart=restart,
                cancel=cancel,
                expires_s=None if expires is None else span_s(expires),
                on_progress=report.show,
            )
            for result in stack.enter_context(closing(results)):
                report.write(result)
    except KeyboardInterrupt, Unreachable:
        _note_interruption(report)
        raise
    except (BatchStopped, UsageError) as error:
        error.hint = _with_flags(error.hint)
        if isinstance(error, BatchStopped):
            report.summarize(session)
        raise
    if not report.summarize(session):
        raise report.error(at_least_once=at_least_once)


def _note_interruption(report: _Report) -> None:
    if report.progress:
        output.note("the open tasks continue, unless you repeat the command with --cancel")
        output.hint(f"to resume: {same_command(restart=None, cancel=None, retry_failed=None)}")


def _with_flags(hint: str) -> str:
    """Replace the keywords of Python's `map` in a hint with this command's options."""
    for keyword in ("append", "restart", "retry_failed", "at_least_once", "keep_going", "cancel"):
        hint = hint.replace(f"{keyword}=True", f"--{keyword.replace('_', '-')}")
    return hint.replace("`state`", "output")


def _check_target(target: str) -> None:
    if "/" not in target:
        why = f"target {target!r}: expected NODE/AGENT, self/AGENT or @TAG/AGENT"
        raise UsageError(why, hint="akshi-node agents list")


def _state_path(file: Path, path: Path, *, restart: bool) -> Path:
    """Return the path of the state file, after checking that the output may be written."""
    state = Path(f"{path}.state")
    if str(path) == "-" or not (path.is_file() if path.exists() else path.parent.is_dir()):
        raise UsageError(f"--output {path}: expected a file in an existing directory")
    if path.exists() and file.exists() and path.samefile(file):
        raise UsageError(f"--output {path} is the input file", hint="choose another output")
    if path.exists() and not restart and not (state.exists() and state.stat().st_size):
        why = f"{path} exists without its state file, {state}"
        raise UsageError(why, hint=_with_flags(RESTART_HINT))
    return state


def _files_in(folder: Path, results: Path) -> list[Path]:
    """Return the inputs in `folder`, sorted by name. `results` is the batch's output file."""
    own = {os.path.realpath(f"{results}{suffix}") for suffix in OWN_SUFFIXES}
    if os.path.realpath(folder) in own:
        raise UsageError(f"{folder} holds this batch's results", hint="choose another output")
    files = []
    skipped = []
    try:
        for path in sorted(folder.iterdir()):
            if os.path.realpath(path) in own:
                continue
            if path.name.startswith(".") or path.is_symlink() or not path.is_file():
                skipped.append(path.name)
            else:
                files.append(path)
    except OSError as failure:
        raise UsageError(f"could not read {folder}: {failure.strerror}") from failure
    if skipped:
        output.note(
            f"{folder}: hidden files, links and subfolders are not inputs; "
            f"skipped {len(skipped):,}: {', '.join(skipped)[:200]}"
        )
    if not files:
        raise UsageError(f"{folder} has no files to send", hint="name the folder that holds them")
    return files


def _input_schema(session: Session, target: str) -> dict[str, Any] | None:
    """Return an agent's input schema: empty if it is not typed, and None if that is not known."""
    from akshi_mesh.features.directory import operations as directory

    node, _, agent = target.rpartition("/")
    if node.startswith("@"):  # a listing would query every member
        return None
    try:
        listings = session.call(directory.agents, node)
    except OperatorError:  # the batch reports an unknown node
        return None
    for listing in listings:
        for listed in listing.agents:
            if listed.address.endswith(f"/{agent}"):
                # A node learns that an agent is typed only when the agent starts.
                is_ready = listed.health is not None and listed.health.state == "ready"
                return {} if is_ready and not listed.is_typed else listed.input_schema
    return None


def _open_inputs(
    stack: ExitStack,
    file: Path,
    results: Path,
    file_format: str | None,
    encoding: str | None,
    *,
    keep_quotes: bool | None,
) -> InputFile | list[Path]:
    from akshi_mesh.cli.input_files import WORKBOOK_FORMATS, open_input_file

    if str(file) != "-" and file.is_dir():
        if file_format or encoding or keep_quotes:
            why = "--format, --encoding and --keep-quotes do not apply to a folder"
            hint = same_command(file_format=None, encoding=None, keep_quotes=None)
            raise UsageError(why, hint=hint)
        return _files_in(file, results)
    formats = FORMATS | WORKBOOK_FORMATS
    return open_input_file(
        stack, file, formats, file_format, encoding, keep_quotes=keep_quotes, scratch=results.parent
    )


def _prepare(
    stack: ExitStack,
    session: Session,
    target: str,
    inputs: InputFile | list[Path],
    *,
    sheet: str | None,
    header_line: int | None,
) -> None:
    """Tell a file of inputs where its table is, and which agent will read it."""
    from akshi_mesh.cli.input_files import is_workbook

    if not isinstance(inputs, list):
        inputs.input_schema = partial(_input_schema, session, target)
        inputs.header_line = header_line
        if is_workbook(inputs, sheet):
            from akshi_mesh.cli.workbooks import read_sheet

            read_sheet(stack, inputs, sheet, session.home.path)
        if inputs.format in {"csv", "xlsx"}:
            return
    if inputs and (sheet or header_line):
        why = "--sheet and --header-line apply only to a table"
        raise UsageError(why, hint=same_command(sheet=None, header_line=None))


class _Report:
    """Writes the output file, and tells the user how the batch is going."""

    def __init__(self, path: Path) -> None:
        self.progress: MapProgress | None = None
        self._path = path
        self._file: IO[str] | None = None
        self._failure: MapResult | None = None
        self._unknown = 0
        self._samples: deque[tuple[float, int]] = deque(maxlen=RATE_SAMPLES)
        self._reason = ""

    def show(self, progress: MapProgress) -> None:
        done = progress.completed + progress.failed
        now_s = time.monotonic()
        if self._file is None:  # only now has the batch been accepted
            self._file = self._path.open("w", buffering=1, encoding="utf-8")
            self._samples.append((now_s, done))
            if done == progress.total:
                output.note("the batch is finished, and nothing was sent")
            elif done:
                output.note(f"{done:,} of {progress.total:,} inputs ended in earlier runs")
        self.progress = progress
        last_s, last_done = self._samples[-1]
        reason = "".join(filter(str.isalpha, progress.why))  # without its changing numbers
        if done > last_done and now_s >= last_s + 1:
            self._samples.append((now_s, done))
            self._reason = ""
        elif now_s >= last_s + STALLED_S and reason not in {"", self._reason}:
            self._reason = reason
            _draw("")
            output.note(f"waiting: {progress.why}")
            if progress.hint:
                output.hint(progress.hint)
        first_s, first_done = self._samples[0]
        has_rate = len(self._samples) > 1 and not self._reason
        rate = (done - first_done) / (now_s - first_s) if has_rate else 0.0
        _draw(progress_line(progress, rate, columns(sys.stderr) - 1))

    def write(self, result: MapResult) -> None:
        assert self._file is not None, "progress is reported before the first result"
        self._file.write(f"{encode_result(result)}\n")
        if "error" in result:
            self._failure = self._failure or result
            self._unknown += result["code"] == "unknown"

    def close(self) -> None:
        if self._file is not None:
            _draw("")
            self._file.close()

    @output.ignoring_closed_pipes()
    def summarize(self, session: Session) -> bool:
        """Print the totals, and return whether all inputs completed."""
        assert self.progress is not None, "the batch has run"
        total, completed, failed, opened, *_ = self.progress
        rest = {"failed": failed, "open": opened, "pending": total - completed - failed - opened}
        others = "".join(f", {count:,} {word}" for word, count in rest.items() if count)
        session.answer(
            {"total": total, "completed": completed, **rest, "output": str(self._path)},
            text=f"{self._path}: {completed:,} of {total:,} completed{others}",
        )
        if self._unknown:
            unknown = human.plural(self._unknown, "input")
            output.note(f"{unknown} may have run; --retry-failed --at-least-once repeats those too")
        return completed == total

    def error(self, *, at_least_once: bool) -> CommandFailed:
        assert self.progress is not None, "the batch has run"
        if self.progress.completed + self._unknown == self.progress.total:
            at_least_once = True  # without it, the hint would send nothing
        retry = same_command(
            restart=None, cancel=None, retry_failed=True, at_least_once=at_least_once
        )
        why = describe_failure(self._failure) if self._failure else "the batch was cancelled"
        return CommandFailed(f"not all inputs completed; {why}", hint=retry)


@contextmanager
def _reporting(path: Path) -> Iterator[_Report]:
    erase_bar = partial(_draw, "")
    with closing(_Report(path)) as report, NotePrinter().printing_logged(before=erase_bar):
        yield report


def progress_line(progress: MapProgress, rate: float, width: int) -> str:
    """Format the progress bar in at most `width` columns. `rate` is in inputs per second."""
    done = progress.completed + progress.failed
    text = f"{done:,}/{progress.total:,}, {progress.failed:,} failed"
    if progress.for_person:
        text += f", {progress.for_person:,} waiting for a person"
    if rate:
        text += f", {human.duration(max(1, (progress.total - done) / rate))} left"
    size = min(BAR_COLUMNS, width - len(text) - 3)
    filled = "#" * (size * done // max(1, progress.total))
    return f"[{filled:-<{size}}] {text}" if size > 0 else text[:width]


def _draw(line: str) -> None:
    if sys.stderr.isatty():
        print(f"\r{line}\x1b[K", end="", file=sys.stderr, flush=True)
