"""Print the tour, as wrapped text or as JSON lines."""

import os
import sys
import textwrap
from typing import Literal

import click

from akshi_mesh.cli import output
from akshi_mesh.presentation.escape import columns, readable

LineKind = Literal["step", "event", "quote", "check", "summary"]
_COLORS = {"quote": "cyan", "check": "green"}


class Narrator:
    """Prints the narration of the `testnet tour` demo, as text or as JSON lines.

    It uses color only on a terminal, and honors NO_COLOR.
    """

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._step = 0
        self._use_color = (
            sys.stdout.isatty()
            and not os.environ.get("NO_COLOR")
            and os.environ.get("TERM") != "dumb"
        )
        self._tick = "✓" if "utf" in (sys.stdout.encoding or "utf-8").lower() else "+"

    def say(self, kind: LineKind, text: str) -> None:
        """Print a heading, an event, a quote from a node, a passed check or the summary."""
        if kind == "step":
            self._step += 1
        if self._as_json:
            output.print_json({"step": self._step, "kind": kind, "text": text})
            return
        is_heading = kind in ("step", "summary")
        if is_heading and self._step > 1:
            print()
        prefix = {
            "step": f"{self._step}. ",
            "event": "   ",
            "quote": "   | ",
            "check": f"   {self._tick} ",
            "summary": "",
        }[kind]
        wrapped = textwrap.fill(
            readable(text),
            columns(sys.stdout),
            initial_indent=prefix,
            subsequent_indent=prefix if kind == "quote" else " " * len(prefix),
            break_long_words=False,
            break_on_hyphens=False,
        )
        if self._use_color:
            wrapped = click.style(wrapped, fg=_COLORS.get(kind), bold=is_heading)
        print(wrapped, flush=True)
