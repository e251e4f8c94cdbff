"""Make an agent's source readable for a Python that is older than the one that agents run on."""

import ast
import json
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.testing import JailedAgents, mock_host
from akshi_mesh.presentation import diagnostics
from sandbox.errors import JailMissing
from sandbox.runtimes.scan import Level, trial_needs_jail

# An agent that parses modules, and never runs them.
_OUTLINER: Final = """\
import ast, json, pathlib, akshi

def is_dotted(node):
    return is_dotted(node.value) if isinstance(node, ast.Attribute) else isinstance(node, ast.Name)

def lines(tree):
    inner = {node.value for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
    for node in ast.walk(tree):
        match node:
            case ast.Import() | ast.ImportFrom():
                yield ast.unparse(node)
            case ast.Attribute() if node not in inner and is_dotted(node):
                yield ast.unparse(node)
            case ast.Constant(value=str(text)) if text.startswith("http"):
                yield ascii(text[:300])
            case ast.Call() if is_dotted(node.func):
                for keyword in node.keywords:
                    if keyword.arg and getattr(keyword.value, "value", ...) is not None:
                        yield f"{ast.unparse(node.func)}({keyword.arg}=...)"

def answer(task):
    source = json.loads(pathlib.Path(__file__).with_name("sources.json").read_text())[task.text]
    try:
        return "\\n".join(dict.fromkeys(lines(ast.parse(source, task.text))))
    except SyntaxError as mistake:
        raise akshi.GiveUp(str(mistake)) from None
"""


def parsable(sources: Mapping[str, str], minimum: Level) -> list[str]:
    """Return `sources`, which are keyed by file name, in a form that this Python can parse.

    The agents' runtime reduces a module with newer syntax to an outline: its imports, dotted names,
    URLs, and keyword arguments other than None.

    Raises:
        SyntaxError: The agents' Python cannot parse a module either.
    """
    readable = []
    newer = {}
    for file, text in sources.items():
        try:
            ast.parse(text)
            readable.append(text)
        except SyntaxError:
            newer[file] = text
    if not newer:
        return readable
    host = mock_host()
    jail = JailedAgents(host, needs_jail=trial_needs_jail(minimum))
    with tempfile.TemporaryDirectory() as folder, jail:
        Path(folder, "agent.py").write_text(_OUTLINER)
        Path(folder, "sources.json").write_text(json.dumps(newer))
        try:
            readable += [host.ask(folder, file) for file in newer]
        except host.Failed as failure:
            raise SyntaxError(str(failure)) from failure
        except JailMissing as missing:
            diagnostics.note(f"skipped the check of {', '.join(newer)}: {missing}")
    return readable
