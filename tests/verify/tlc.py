"""Run TLC on a model of docs/spec/tla: to check it, or to get the graph of its states."""

import atexit
import hashlib
import json
import os
import re
import shutil
import subprocess
import tempfile
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from identity.files import replace_file
from tests import build_cache

ROOT = Path(__file__).parents[2]
MODELS = ROOT / "docs/spec/tla"
JAR = Path(os.environ.get("TLA2TOOLS", ROOT / ".venv-agents/tlc/tlacli/tla2tools.jar")).absolute()
# Runs of a few seconds: the optimising compiler and a parallel collector would only cost time.
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx1g")
TLC = ("-deadlock", "-workers", "1", "-fpmem", "0.01", "-nowarning")
# TLC's output, keyed by the hash of the model, its constants, these options and the jar.
CACHE = build_cache.CACHE / "tlc"
HOLDS, VIOLATED = 0, (12, 13)  # exit codes: of an invariant, of a property
CLAIM = re.compile(r"^(?:INVARIANT|PROPERTY) (\w+)\n", re.MULTILINE)
# A line of `Next`: one action, perhaps for several arguments.
ACTION = re.compile(r"^  \\/ (?P<each>\\E .* : )?(?P<name>\w+)(?:\((?P<arguments>.*)\))?$")


@dataclass(frozen=True)
class Instance:
    """The source text of a model and its configuration."""

    name: str
    module: str
    config: str

    @classmethod
    def read(cls, name: str, constants: Mapping[str, str] | None = None) -> Instance:
        """Return the model `name`; `constants` override its configuration."""
        config = (MODELS / f"{name}.cfg").read_text()
        for constant, value in (constants or {}).items():
            config, found = re.subn(rf"(?m)(?<=^CONSTANT {constant} = ).*", value, config)
            assert found, f"{name}.cfg has no constant {constant}"
        return cls(name, (MODELS / f"{name}.tla").read_text(), config)

    @property
    def claims(self) -> list[str]:
        return CLAIM.findall(self.config)

    def constant(self, name: str) -> Any:
        return value_of(re.search(rf"(?m)^CONSTANT {name} = (.*)", self.config)[1])

    def with_fault(self, right: str, wrong: str, *, claim: str) -> Instance:
        """Return the model with `wrong` in place of `right`, and with `claim` as its only one."""
        assert self.module.count(right) == 1, f"{self.name}.tla must have {right!r} once"
        assert claim in self.claims
        config = CLAIM.sub(lambda line: line[0] * (line[1] == claim), self.config)
        return Instance(self.name, self.module.replace(right, wrong), config)

    def check(self) -> tuple[int, str]:
        """Return TLC's exit code and output."""
        assert JAR.exists(), f"{JAR} is missing: make verify"
        inputs = json.dumps([self.name, self.module, self.config, TLC, _digest_of_jar()])
        file = CACHE / hashlib.sha256(inputs.encode()).hexdigest()
        if file.exists() and os.environ.get("TLC_CACHE") != "off":
            code, said = json.loads(zlib.decompress(file.read_bytes()))
            return code, said
        code, said = self._run()
        if code in {HOLDS, *VIOLATED}:  # any other code may be a fault of the machine
            CACHE.mkdir(parents=True, exist_ok=True)
            replace_file(file, zlib.compress(json.dumps([code, said]).encode(), 1))
        return code, said

    def _run(self) -> tuple[int, str]:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, f"{self.name}.tla").write_text(self.module)
            Path(folder, f"{self.name}.cfg").write_text(self.config)
            # TLC unpacks its standard modules into the temporary folder.
            java = (*JAVA, _classes(), f"-Djava.io.tmpdir={folder}", "-cp", str(JAR), "tlc2.TLC")
            ran = subprocess.run(
                (*java, *TLC, self.name),
                cwd=folder,
                capture_output=True,
                text=True,
                check=False,
            )
        return ran.returncode, ran.stdout + ran.stderr

    def graph(self) -> Graph:
        """Return all states and edges. TLC prints each edge with its action and its arguments."""
        head, actions, tail = re.split(r"(?m)(?<=^Next ==\n)((?:  .*\n)+)", self.module)
        printing = ""
        for line in actions.splitlines():
            action = ACTION.match(line)
            assert action, f"not one action: {line}"
            step = ", ".join(filter(None, (f'"{action["name"]}"', action["arguments"])))
            printing += f"{line} /\\ Edge(<<{step}>>)\n"
        edge = """Edge(s) == PrintT("EDGE|" \\o ToString(vars) \\o "|" \\o ToString(s)
                                        \\o "|" \\o ToString(vars'))\n"""
        head = re.sub(r"EXTENDS .*", r"\g<0>, Sequences, TLC", head).replace("Next ==\n", "")
        head += edge + "Next ==\n"
        config = CLAIM.sub("", self.config).replace("SPECIFICATION Spec", "INIT Init NEXT Next")
        code, said = Instance(self.name, head + printing + tail, config).check()
        assert code == HOLDS, said[-3000:]
        names = re.findall(r"\w+", re.search(r"(?m)^vars == <<([^>]*)>>", self.module)[1])
        edges: dict[Record, dict[tuple, Record]] = {}
        state = cache(lambda text: Record(zip(names, value_of(text), strict=True)))
        for line in said.replace('\\"', '"').splitlines():
            if line.startswith('"EDGE|'):
                before, step, after = re.split(r"(?<=>>)\|(?=<<)", line[6:-1])
                known = edges.setdefault(state(before), {}).setdefault(value_of(step), state(after))
                assert known == state(after), f"{step} has two outcomes: give it an argument"
                edges.setdefault(known, {})
        assert len(edges) == states_found(said), "the graph is not the one that TLC has seen"
        return Graph(next(iter(edges)), edges)


@cache
def _digest_of_jar() -> str:
    return hashlib.sha256(JAR.read_bytes()).hexdigest()


@cache
def _scratch() -> Path:
    folder = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, folder)
    return Path(folder)


def _classes() -> str:
    """Return the Java option that reuses the first run's classes, which halves startup time."""
    archive = _scratch() / "classes.jsa"
    return f"-XX:{'SharedArchiveFile' if archive.exists() else 'ArchiveClassesAtExit'}={archive}"


def states_found(said: str) -> int:
    return int(re.findall(r"([\d,]+) distinct states found", said)[-1].replace(",", ""))


class Record(dict):
    """A record or a function of TLA+. It never changes, so it may be in a set."""

    def __hash__(self) -> int:
        if "hash" not in vars(self):
            self.hash = hash(frozenset(self.items()))
        return self.hash


@dataclass(frozen=True)
class Graph:
    """For each state, the state that follows each step. A step is an action and its arguments."""

    first: Record
    edges: dict[Record, dict[tuple, Record]]


_TOKEN = re.compile(r'"[^"]*"|<<|>>|\|->|:>|@@|\w+|\S')


@cache
def value_of(text: str) -> object:
    """Return a value that TLC has printed: sequences as tuples, sets as frozen sets."""
    return _value(_TOKEN.findall(text)[::-1])


def _value(tokens: list[str]) -> object:
    token = tokens.pop()
    end = {"<<": ">>", "{": "}", "[": "]", "(": ")"}.get(token)
    if end is None:
        plain = {"TRUE": True, "FALSE": False}.get(token, token.strip('"'))
        return int(token) if token.isdigit() else plain
    items = []
    while tokens[-1] != end:
        items.append(_value(tokens))
        if tokens[-1] in {",", "|->", ":>", "@@"}:
            tokens.pop()
    tokens.pop()
    if token in "[(":
        return Record(zip(items[::2], items[1::2], strict=True))
    return tuple(items) if token == "<<" else frozenset(items)
