"""Mutant generation, and detection of the mutants that tests miss."""

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.deciding import ROOT
from tests.mutation.mutants import break_tree, mutants

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize(
    ("sound", "broken"),
    [
        ("if a:\n    return b", ["if False:\n    return b", "if True:\n    return b"]),
        ("return b if a else c", ["return b if False else c", "return b if True else c"]),
        ("if a and b:\n    c", ["if False:\n    c", "if b:\n    c", "if a:\n    c"]),
        ("return a or b or c", ["return b or c", "return a or c", "return a or b"]),
        ("a = [b for b in c if d]", ["a = [b for b in c if False]", "a = [b for b in c if True]"]),
        ("return a < b", ["return a <= b"]),
        ("return a == b", ["return a != b"]),
        ("return 0 < a", ["return 0 <= a", "return 1 < a"]),
        ("return not a", ["return a"]),
        ("a = True", ["a = False"]),
        ("return min(a, b)", ["return a", "return b"]),
        ("return min(a, key=b)", ["return max(a, key=b)"]),
        ("check(a)", ["False and check(a)"]),
        ("yield from check(a)", ["False and (yield from check(a))"]),
        ("assert a < 1", []),
        ("raise Refused(f'{a[:1]}', 2)", []),
        ("'text'", []),
    ],
)  # fmt: skip
def test_statement_yields_expected_mutants(sound: str, broken: list[str]) -> None:
    """Each mutant changes one decision. Messages are not mutated."""
    source = "class Rule:\n    def holds(self):\n" + "".join(
        f"        {line}\n" for line in sound.splitlines()
    )
    found = []
    for number, _ in enumerate(mutants(ast.parse(source))):
        tree = ast.parse(source)
        mutant = mutants(tree)[number]
        assert mutant.function == "Rule.holds"
        break_tree(tree, mutant)
        found.append(ast.unparse(tree.body[0].body[0].body))  # type: ignore[attr-defined]
    assert sorted(found) == sorted(broken)


RULE = """
from dataclasses import dataclass

@dataclass(frozen=True, slots=True)
class Rule:
    limit: int

    @property
    def is_open(self):
        return self.limit > 0

    def allows(self, count):
        return count <= self.limit
"""
LOOKS = """
import gc
from rule import Rule

gc.freeze()  # as tests/conftest.py does

def test_the_limit():
    assert Rule(3).allows(3)
    assert not Rule(3).allows(4)

def test_open():
    assert Rule(1).is_open{closed}
"""


def mutate(folder: Path, rule: str, tests: str) -> subprocess.CompletedProcess[str]:
    (folder / "rule.py").write_text(rule)
    (folder / "test_rule.py").write_text(tests)
    program = (
        "import pathlib, sys; from tests.mutation.runner import Target, run; "
        "sys.exit(run([Target(pathlib.Path('rule.py'))], ['test_rule.py']))"
    )
    return subprocess.run(
        [sys.executable, "-c", program],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "-phypothesispytest"},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("closed", "missed"),
    [
        (" and not Rule(0).is_open", []),
        ("", ["rule.py:10: Rule.is_open: bound moved: self.limit > 0 -> self.limit >= 0"]),
    ],
)
def test_untested_mutant_is_reported_as_survivor(
    closed: str, missed: list[str], tmp_path: Path
) -> None:
    """The mutant is in a property of a slotted dataclass, in a module that is already imported."""
    ended = mutate(tmp_path, RULE, LOOKS.format(closed=closed))
    said = ended.stdout + ended.stderr
    assert [line for line in ended.stdout.splitlines() if " -> " in line] == missed, said
    assert ended.returncode == bool(missed), said
    assert f"3 mutants, {len(missed)} of them not noticed" in said


def test_mutant_is_noticed_by_a_test_that_is_not_the_first_to_reach_it(tmp_path: Path) -> None:
    tests = LOOKS.format(closed="") + "\ndef test_closed():\n    assert not Rule(0).is_open\n"
    ended = mutate(tmp_path, RULE, tests)
    assert "3 mutants, 0 of them not noticed" in ended.stdout + ended.stderr


DELEGATES = """
def ask():
    try:
        yield
    except KeyError:
        return

def is_refused():
    yield from ask()
    return True
"""
THROWS = """
import pytest
from rule import is_refused

def test_refusal():
    steps = is_refused()
    next(steps)
    with pytest.raises(StopIteration) as stop:
        steps.throw(KeyError())
    assert stop.value.value
"""


def test_mutant_is_noticed_by_a_test_that_throws_into_a_generator(tmp_path: Path) -> None:
    ended = mutate(tmp_path, DELEGATES, THROWS)
    assert "2 mutants, 0 of them not noticed" in ended.stdout + ended.stderr
