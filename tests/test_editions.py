"""Only the two profiles test `edition`. All other code asks for a named behavior."""

import ast
import re

import pytest

from tests.sources import PRODUCT, ROOT, SOURCES

PROFILES = ("sandbox/rules/assistant_profile.py", "sandbox/sdk/python/akshi_assistant/profile.py")
UNRELATED = ("akshi_mesh/features/mcp/",)  # its `edition` counts the renewals of a token
NAME = re.compile(r"(?i)(?:.*_)?edition")


def uses_of_edition(source):
    """Return the lines that do anything with an edition except for storing it or passing it on."""
    lines = []
    for parent in ast.walk(ast.parse(source)):
        passes_on = isinstance(parent, ast.Assign | ast.AnnAssign | ast.keyword | ast.Dict)
        if isinstance(parent, ast.Call):
            passes_on = ast.unparse(parent.func) not in ("bool", "int")
        for child in ast.iter_child_nodes(parent):
            name = getattr(child, "id", None) or getattr(child, "attr", "")
            if NAME.fullmatch(name) and name != "Edition" and not passes_on:
                lines.append(child.lineno)
    return lines


@pytest.mark.parametrize(
    "source",
    [
        "if spec.edition: pass",
        "x = a if settings.EDITION else b",
        "x = not edition",
        "x = tools and grants.edition",
        "f(is_new=bool(agent.edition))",
        "x = self._edition is None",
        "x = [spec for spec in specs if spec.edition]",
    ],
)
def test_condition_on_the_edition_is_found(source):
    assert uses_of_edition(source) == [1]


def test_only_the_profiles_test_the_edition():
    found = []
    for path in SOURCES:
        place = str(path.relative_to(ROOT))
        if place.startswith(PRODUCT) and not place.startswith(PROFILES + UNRELATED):
            source = path.read_text()
            if "edition" in source.lower():
                found += [f"{place}:{line}" for line in uses_of_edition(source)]
    assert found == []
