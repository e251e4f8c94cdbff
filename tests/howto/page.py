"""Parse a page of docs/howto into files to write and commands to run.

A block directly below a line such as "`reader.py`:" is that file. In a `console` block, `$ ` starts
a command, and the lines below it are its output. A command that ends in ` &` runs in the
background.
"""

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FENCE = re.compile(r"```(\w*)\n(.*?)^```$", re.S | re.M)
NAMED = re.compile(r"`([\w./-]+)`[^`\n]*:$")
PORT = re.compile(r"\b(?:127\.0\.0\.1|localhost):(\d+)\b")
_MODEL_AND_CLIENT_PORTS = (
    'model = "llama3.2"\n\n',
    'model = "llama3.2"\nbase_url = "http://127.0.0.1:11434"\n\n[clients]\nport = 3211\n\n',
)
# The default addresses that a page relies on, as (its text, the same with the addresses). Tests
# need them written out, so that they can swap each port for a free one.
DEFAULT_ADDRESSES = {
    "connections": _MODEL_AND_CLIENT_PORTS,
    "clients": _MODEL_AND_CLIENT_PORTS,  # the same example in the previous release
    "models": (
        "$ akshi-node models add llama.cpp\n",
        "$ akshi-node models add llama.cpp --url http://127.0.0.1:8080\n",
    ),
}


@dataclass(frozen=True, slots=True)
class File:
    """What a reader would write into `name`."""

    name: str
    text: str


@dataclass(frozen=True, slots=True)
class Step:
    """A command, and the lines that it prints."""

    typed: str
    printed: tuple[str, ...]

    @property
    def stays(self) -> bool:
        return self.typed.endswith(" &")


@dataclass(frozen=True, slots=True)
class Page:
    """One howto; `steps` are in the order in which a reader meets them."""

    name: str
    text: str
    steps: tuple[File | Step, ...]

    @classmethod
    def read(cls, path: Path, *headings: str) -> Page:
        """Read a whole page, or only its `##` sections with these headings."""
        text = path.read_text(encoding="utf-8")
        if headings:
            text = "".join(_section(text, heading) for heading in headings)
        if path.stem in DEFAULT_ADDRESSES:
            text = text.replace(*DEFAULT_ADDRESSES[path.stem])
        return cls(path.stem, text, tuple(_steps(text)))

    @property
    def files(self) -> dict[str, str]:
        return {step.name: step.text for step in self.steps if isinstance(step, File)}

    @property
    def commands(self) -> list[Step]:
        return [step for step in self.steps if isinstance(step, Step)]

    @property
    def agent(self) -> str:
        return self.files[self.config["agents"][0]["source"]]

    @property
    def config(self) -> dict[str, Any]:
        return tomllib.loads(self.files["runtime.toml"])

    @property
    def ports(self) -> set[str]:
        return set(PORT.findall(self.text))


def _section(text: str, heading: str) -> str:
    start = text.index(f"\n## {heading}\n")
    section, _, _ = text[start + 1 :].partition("\n## ")
    return f"\n{section}"


def _steps(text: str) -> Iterator[File | Step]:
    for block in FENCE.finditer(text):
        language, inside = block.groups()
        before = text[: block.start()].rstrip("\n").rsplit("\n", 1)[-1]
        if language == "console":
            yield from _conversation(inside)
        elif named := NAMED.search(before):
            yield File(named[1], inside)


def _conversation(inside: str) -> Iterator[Step]:
    for part in re.split(r"^\$ ", inside, flags=re.M)[1:]:
        lines = part.rstrip("\n").split("\n")
        typed = lines.pop(0)
        while typed.endswith("\\"):
            typed = f"{typed[:-1].rstrip()} {lines.pop(0).strip()}"
        yield Step(typed, tuple(lines))
