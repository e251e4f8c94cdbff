"""Copy an answer or its code to the clipboard, with the terminal's OSC 52 sequence."""

import base64
import sys

from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import escape_text


def copy_from_answer(answer: str, number: str) -> None:
    """Copy `answer`, or its code block `number` if that is not empty. Raises UsageError."""
    if not sys.stdout.isatty():
        raise UsageError("could not copy: standard output is not a terminal")
    if not answer:
        raise UsageError("could not copy: the agent has not answered yet")
    text = _code_block(answer, number) if number else answer
    # A control character could end a bracketed paste, and a final newline would run a command.
    safe = escape_text(text.replace("\r\n", "\n").rstrip("\n"), lines=True)
    print(f"\x1b]52;c;{base64.b64encode(safe.encode()).decode()}\x07", end="", flush=True)
    lines = human.plural(safe.count("\n") + 1, "line")
    output.note(f"copied {lines}, if your terminal allows access to the clipboard")


def _code_block(answer: str, number: str) -> str:
    from akshi_mesh.presentation.markdown import parse_markdown

    tokens = parse_markdown(answer) or ()
    codes = [token.content for token in tokens if token.type in {"fence", "code_block"}]
    by_number = {str(position): code for position, code in enumerate(codes, start=1)}
    if number not in by_number:
        raise UsageError(
            f"could not copy code block {number[:20]!r}: the last answer has "
            + human.plural(len(codes), "code block")
        )
    return by_number[number]
