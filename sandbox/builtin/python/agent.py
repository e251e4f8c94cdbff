"""Runs the Python that you send, without any right, and returns what it prints."""

import ast
import io
import traceback
from contextlib import redirect_stderr, redirect_stdout

import akshi

OUTPUT_CHARS_MAX = 8_000  # per run; more would crowd the model's prompt
FILE = "<code>"


class Output(io.TextIOBase):
    """A text stream that keeps only the start of its output."""

    text = ""

    def write(self, text: str) -> int:
        if len(self.text) <= OUTPUT_CHARS_MAX:
            self.text += text[: OUTPUT_CHARS_MAX + 1]
        return len(text)


def answer(task: akshi.Task) -> str:
    output = Output()
    failure = ""
    try:
        with redirect_stdout(output), redirect_stderr(output):
            _run(task.text)
    except SystemExit as end:
        failure = f"It exits with {end.code}" if end.code else ""
    except Exception as error:
        lines = [
            frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame[0] == FILE
        ]
        failure = f"Line {lines[-1]}: " if lines else ""
        failure += "".join(traceback.format_exception_only(error))
    printed = output.text[:OUTPUT_CHARS_MAX].rstrip()
    cut = "(the rest of the output is cut)" if len(output.text) > OUTPUT_CHARS_MAX else ""
    text = "\n".join(filter(None, (printed, cut, failure[:OUTPUT_CHARS_MAX].rstrip())))
    return text.encode(errors="replace").decode() or "(no output)"


def _run(code: str) -> None:
    """Run `code`, and print the value of a last expression, as a notebook does."""
    tree = ast.parse(code, FILE)
    names = {"__name__": "__main__"}
    last = tree.body.pop() if tree.body and isinstance(tree.body[-1], ast.Expr) else None
    exec(compile(tree, FILE, "exec"), names)  # noqa: S102 - this agent exists for that
    if isinstance(last, ast.Expr):
        value = eval(compile(ast.Expression(last.value), FILE, "eval"), names)  # noqa: S307
        if value is not None:
            print(repr(value))
