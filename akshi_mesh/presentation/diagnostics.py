"""Print notes, hints and errors to stderr, so that their commands can be copied."""

import re
import shlex
import sys
import traceback
from contextlib import suppress
from pathlib import Path

from akshi_mesh.presentation.escape import MARK, escape_text, lines_for
from sandbox.formats.hints import PREFIX_CHARS_MAX, ends_with_remote_prefix

PROGRAM = "akshi-node"
# `with_home_options` adds options to the commands in a message. It skips quoted text, commands for
# another machine, and commands that already have --home.
_COMMAND = re.compile(
    r'"[^"]*"'
    r"|akshi-node (?=[^;,()]* --home |--home )"
    r"|(?P<ours>akshi-node )(?=[a-z-])"
)
_here: list[str] = []  # the CLI options that select the current node
_anywhere: list[str] = []  # the same with absolute paths


def note(text: str) -> None:
    """Print an informational message to stderr."""
    _print_diagnostic("note", with_home_options(text))


def hint(text: str) -> None:
    """Print a hint to stderr, adding this node's `--home` and `-c` options to its commands.

    The line is never wrapped, so that it can be copied. It must not contain untrusted text.
    """
    _print_aside(f"{PROGRAM}: hint: {escape_text(with_home_options(text))}")


def remember_node(*, home: Path | None, config: Path | None) -> None:
    """Store the `--home` and `-c` options, so that suggested commands can include them."""
    _here.clear()
    _anywhere.clear()
    for option, value in (("--home", home), ("-c", config)):
        if value is not None:
            _here.extend((option, shlex.quote(str(value))))
            _anywhere.extend((option, shlex.quote(str(value.absolute()))))


def with_home_options(text: str, *, absolute: bool = False) -> str:
    """Add the current `--home` and `-c` options to each CLI command mentioned in `text`.

    Commands that the user should run on another machine are left unchanged, as are those that
    follow one with "and:" or "then:". Set `absolute` if the reader may be in another folder.
    """
    options = _anywhere if absolute else _here
    if not options:
        return text
    ours = f"{PROGRAM} {' '.join(options)} "
    is_remote = False

    def with_options(found: re.Match[str]) -> str:
        nonlocal is_remote
        before = text[max(0, found.start() - PREFIX_CHARS_MAX) : found.start()]
        if not found["ours"]:
            return found[0]
        is_next_step = before.endswith(("and: ", "then: "))
        is_remote = ends_with_remote_prefix(before) or (is_remote and is_next_step)
        return found[0] if is_remote else ours

    return _COMMAND.sub(with_options, text)


def error(text: str) -> None:
    _print_diagnostic("error", with_home_options(text))


def error_trace(failure: BaseException) -> None:
    """Print the traceback of `failure`, with a quote marker before each line."""
    for line in "".join(traceback.format_exception(failure)).splitlines():
        for piece in lines_for(sys.stderr, MARK + line):
            _print_aside(piece)


def _print_diagnostic(kind: str, text: str) -> None:
    first, *more = text.split("\n")  # such as the traceback of an agent
    for line in (f"{PROGRAM}: {kind}: {first}", *(MARK + line for line in more)):
        for piece in lines_for(sys.stderr, line):
            _print_aside(piece)


def _print_aside(line: str) -> None:
    """Print a line to stderr, ignoring a closed pipe so that the exit code is unaffected."""
    with suppress(BrokenPipeError):
        print(line, file=sys.stderr, flush=True)
