"""Withhold the model from an agent of 0.1 whose code may censor its Assistant's answer.

With the defaults of 0.1, an Assistant did not stream. Now the task's sender would get the text
before the code edits it. No setting prevents that, and changing the code would void its approval.
"""

import ast
from pathlib import Path
from typing import Final

from akshi_mesh.upgrade.agent_edit import AgentEdit

# Arguments of `run` that are text instead of a task, which an Assistant never streams.
_TEXTS: Final = (ast.Constant, ast.JoinedStr, ast.BinOp, ast.List)


def withhold_model(agent: AgentEdit) -> None:
    if "command" in agent.table or not agent.get("capabilities.inference"):
        return
    source = Path(agent.edit.check().agent(agent.name).path)
    try:
        files = list(source.rglob("*.py")) if source.is_dir() else [source]
        is_exposed = _may_edit_stream([ast.parse(file.read_bytes()) for file in files])
    except OSError, SyntaxError, ValueError, RecursionError:
        is_exposed = True  # nothing shows that it is safe
    if is_exposed:
        why = (
            "no sender sees its Assistant's answer before its code has edited it; its prompts are "
            "refused until you pass stream=False to the Assistant, and set this back to true"
        )
        agent.write({"capabilities.inference": False}, why=why)


def _may_edit_stream(modules: list[ast.Module]) -> bool:
    """Return whether an Assistant streams, and `answer` may return another text than it got."""
    nodes = [node for module in modules for node in ast.walk(module)]
    names = {"Assistant"} | {
        node.asname
        for node in nodes
        if isinstance(node, ast.alias) and node.name == "Assistant" and node.asname
    }
    calls = [node for node in nodes if isinstance(node, ast.Call)]
    if not any(_name(call.func) in names and _streams(call) for call in calls):
        return False
    returned = {
        inner.value
        for node in nodes
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == "answer"
        for inner in ast.walk(node)
        if isinstance(inner, ast.Return)
    }
    return any(_runs_task(call) and call not in returned for call in calls)


def _streams(assistant: ast.Call) -> bool:
    """Return whether an Assistant streams by default. One with a typed answer never does."""
    given = {keyword.arg: keyword.value for keyword in assistant.keywords}
    return "stream" not in given and ("returns" not in given or _name(given["returns"]) == "str")


def _runs_task(call: ast.Call) -> bool:
    has_text = any(isinstance(given, _TEXTS) or _name(given) == "text" for given in call.args)
    return _name(call.func) == "run" and not has_text


def _name(node: ast.expr) -> str:
    """Return the last part of a name such as `akshi.Assistant`, or "" for another expression."""
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""
