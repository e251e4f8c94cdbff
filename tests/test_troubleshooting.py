"""Error messages quoted in troubleshooting headings exist in the source."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGES = ("akshi_mesh", "identity", "sandbox", "sync")
GUIDES = ("connections", "operation")
PAGES = ("troubleshooting", *(f"howto/{guide}" for guide in GUIDES))


@pytest.fixture(scope="module")
def sources():
    paths = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    return [path.read_text(encoding="utf-8") for path in paths]


def strings(node):
    """Yield string literals other than docstrings, with "…" for each f-string field."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            yield "".join(part.value if isinstance(part, ast.Constant) else "…" for part in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from strings(child)


def is_in_source(message, sources):
    parts = [part.strip() for part in message.split("…")]
    pattern = re.compile(".*".join(map(re.escape, parts)))
    candidates = (source for source in sources if all(part in source for part in parts))
    return any(pattern.search(text) for source in candidates for text in strings(ast.parse(source)))


@pytest.mark.parametrize("page", PAGES)
def test_quoted_errors_exist(page, sources):
    text = (ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8")
    messages = re.findall(r"^### `([^`]+)`$", text, re.M)
    assert messages
    assert [message for message in messages if not is_in_source(message, sources)] == []
