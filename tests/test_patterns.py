"""Every regular expression in the product matches in linear time.

Input from peers, servers and agents is matched on the node's only event loop. A quadratic pattern
would block it for seconds on a few kilobytes.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ambiguity import Use, ambiguity

ROOT = Path(__file__).parent.parent
SOURCES = [
    path
    for package in ("identity", "sync", "sandbox", "akshi_mesh")
    for path in sorted((ROOT / package).rglob("*.py"))
    if ROOT / "sandbox" / "sdk" not in path.parents  # runs in the guest
    and path != ROOT / "akshi_mesh/assistant/everyday/judge.py"  # runs in a command
]
USES: dict[str, Use] = {"fullmatch": "whole", "match": "start"}
USES |= dict.fromkeys(("search", "sub", "subn", "split", "findall", "finditer"), "anywhere")
MAY_MATCH = re.compile(rf"\bre\.\w|\.({'|'.join(USES)})\b")  # other files need not be parsed


def _uses(tree: ast.AST) -> defaultdict[str, set[Use]]:
    """Return the matching methods that a file calls on each name."""
    found: defaultdict[str, set[Use]] = defaultdict(set)
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in USES:
            found[ast.unparse(node.value).rpartition(".")[2]].add(USES[node.attr])
    return found


def _patterns() -> Iterator[tuple[str, str, int, set[Use]]]:
    """Yield each pattern's location, text, flags and uses."""
    texts = {path: path.read_text() for path in SOURCES}
    trees = {path: ast.parse(text) for path, text in texts.items() if MAY_MATCH.search(text)}
    uses = {path: _uses(tree) for path, tree in trees.items()}
    for path, tree in trees.items():
        if not re.search(r"\bre\.\w", texts[path]):
            continue
        names: dict[ast.AST | None, str] = {}
        for node in ast.walk(tree):
            if isinstance(node, ast.Assign | ast.AnnAssign):
                target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
                names[node.value] = ast.unparse(target)
            match node:
                case ast.Call(ast.Attribute(ast.Name("re"), function)) if function != "escape":
                    where = f"{path.relative_to(ROOT)}:{node.lineno}"
                case _:
                    continue
            assert isinstance(node.args[0], ast.Constant), f"{where}: made while the node runs"
            flags = [ast.unparse(argument) for argument in (*node.args[1:], *node.keywords)]
            bits = sum(int(getattr(re, flag[3:])) for flag in flags if flag.startswith("re."))
            name = names.get(node, "")
            how = {use for found in uses.values() for use in found.get(name, ())}
            if not how:  # the pattern is passed on, so any name in its file may refer to it
                how = {use for other, found in uses[path].items() if other != "re" for use in found}
            if function in USES:
                how = {USES[function]}
            yield where, str(node.args[0].value), bits, how


def test_every_pattern_takes_linear_time() -> None:
    """To fix a failure, rewrite the pattern so that it can match its input in only one way."""
    found = [
        f"{where}: repeat this text, and the work grows faster ({use}): {text}"
        for where, pattern, flags, uses in _patterns()
        for use in uses
        if (text := ambiguity(pattern, flags, use=use))
    ]
    assert found == []


@pytest.mark.parametrize(
    ("pattern", "use"),
    [
        (r'\s*,?\s*([A-Za-z_]+)=("(?:[^"\\]|\\.)*"|[^\s,"]+)', "start"),
        (r'"(?:[^"\\]|\\.)*"', "anywhere"),
        (r"\s+$", "anywhere"),
        (r"(a+)+", "whole"),
        (r"(a|ab|b)*", "whole"),
        (r"(a{0,3})*", "whole"),
        (r"(a?b?)*", "whole"),
        (r".*a.*b.*", "whole"),
    ],
)
def test_an_ambiguous_pattern_is_found(pattern: str, use: Use) -> None:
    assert ambiguity(pattern, use=use)


@pytest.mark.parametrize(
    ("pattern", "use"),
    [
        (r'"(?:[^"\\]|\\.)*"', "start"),
        (r"\w+", "anywhere"),
        (r"a*b*c{0,64}", "whole"),
        (r"[a-z](?:[a-z0-9-]*[a-z0-9])?", "whole"),
        (r"\d+(?:\.\d+)*", "whole"),
    ],
)
def test_unambiguous_pattern_is_accepted(pattern: str, use: Use) -> None:
    assert ambiguity(pattern, use=use) is None
