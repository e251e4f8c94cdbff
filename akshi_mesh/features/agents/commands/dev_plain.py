"""`agents dev --plain`: run an agent in this process and forward its host calls to the node.

A proxy agent on the node makes each call as a separate task. Every call therefore passes the gate's
allowlists, approvals and audit log, while `breakpoint()` works in the code under development. The
proxy only serves the owner; otherwise anyone who could reach it would gain all of its permissions.
"""

import json
import sys
import tempfile
import time
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from akshi_mesh.authoring.watch import TASK_POLL_S, FileWatch
from akshi_mesh.cli import output
from akshi_mesh.client import Client
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.agents import operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations as task_operations
from sandbox.errors import BAD_INPUT_PREFIX
from sandbox.runtimes.python.source import SDK

_CALLER: Final = """\
import importlib
import json

from componentize_py_types import Err


def answer(task):
    if task.sender != OWNER:
        raise PermissionError("this agent is being developed, and answers only its owner")
    function, arguments = json.loads(task.text)
    interface, _, name = function.replace("-", "_").partition(".")
    try:
        module = importlib.import_module(f"wit_world.imports.{interface}")
        return json.dumps(["ok", getattr(module, name)(*arguments)])
    except Err as refused:
        return json.dumps([refused.value.code.name, refused.value.why])
"""


def run_plain(
    node: Client,
    source: Path,
    parts: Sequence[object],
    *,
    name: str,
    allow: Sequence[str],
    once: bool,
) -> CommandFailed | None:
    """Run the agent in `source` in this process, now and after every save, until Ctrl-C."""
    sys.path.insert(0, str(SDK))
    host = import_module("akshi_testing")
    host.install()
    host.use(NodeCalls(host, node, name))
    with tempfile.TemporaryDirectory() as folder:
        caller = Path(folder).resolve() / "caller.py"
        caller.write_text(caller_of(node.call(node_operations.whoami)))
        node.call(operations.develop, name, str(caller), allow=list(allow))
        watch = FileWatch([source])
        while True:
            has_answered = _run_once(host, source, parts)
            if once:
                return None if has_answered else CommandFailed("the task failed")
            watch.wait_changed()


def caller_of(owner: str) -> str:
    """Return the source code of a proxy agent for `agents dev --plain`.

    The agent under development runs outside the node, so the proxy calls the node's host functions
    on its behalf. The proxy only accepts tasks from the DID `owner`.
    """
    return f"{_CALLER}\n\nOWNER = {owner!r}\n"


def _run_once(host: Any, source: Path, parts: Sequence[object]) -> bool:
    """Run one task, print its outcome, and return whether the agent answered."""
    message = {"messageId": "m-1", "role": "ROLE_USER", "parts": parts}
    task = json.dumps({"id": "00" * 32, "from": "did:key:zTest", "message": message})
    began_s = time.perf_counter()
    try:
        answer = json.loads(host.run_agent(str(source), task))
    except host.Err as failed:
        output.print_lines("failed:")
        output.print_quoted(str(failed.value).removeprefix(BAD_INPUT_PREFIX))
    except Exception as bug:
        output.error_trace(bug)
    else:
        output.print_lines(f"answer in {(time.perf_counter() - began_s) * 1_000:.0f} ms:")
        result = answer["parts"] if isinstance(answer, dict) else answer
        texts = [part["text"] for part in result if "text" in part]
        data = [json.dumps(part["data"], ensure_ascii=False) for part in result if "data" in part]
        output.print_quoted("\n".join(texts or data))
        return True
    return False


class NodeCalls:
    """Forwards host function calls to a node, for an agent that runs in the CLI process.

    Each call is sent as a task to the proxy agent `name`, which makes the call on the node.
    """

    def __init__(self, host: Any, node: Client, name: str) -> None:
        self._host = host  # the module `akshi_testing`
        self._node = node
        self._name = name

    def call(self, function: str, arguments: tuple[object, ...]) -> str:
        """Call a host function and return its result. Raises `akshi_testing.Err` if refused."""
        request = json.dumps([function, arguments])
        task = self._node.call(task_operations.send, f"self/{self._name}", request)
        last_reason = ""
        while not task["final"]:
            task = self._node.call(task_operations.wait, task["id"], wait_s=TASK_POLL_S)
            if not task["final"] and task["why"] not in ("", last_reason):
                last_reason = task["why"]
                output.note(last_reason)
                if task["hint"]:
                    output.hint(task["hint"])
        code, answer = json.loads(task["text"]) if task["text"] else ("unavailable", task["why"])
        if not function.startswith("task."):
            output.print_wrapped(f"{'called ' if code == 'ok' else 'refused'} {function}")
        if function == "journal.append":
            for line in self._node.call(operations.logs, self._name, task=task["id"]):
                if line.kind == "warning":
                    output.print_wrapped(f"warning {line.text}")
        if code != "ok":
            refusal = self._host.Refusal(code.replace("_", "-").lower(), answer)
            raise self._host.Err(refusal)
        return str(answer)
