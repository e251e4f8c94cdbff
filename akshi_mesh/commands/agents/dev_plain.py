"""`agents dev --plain`: run an agent outside the jail, and forward its host calls to the node.

An agent of tier 1 runs in this process, and one of tier 2 in a child (`authoring/plain.py`).

A proxy agent on the node makes each call as a separate task. Every call therefore passes the gate's
allowlists, approvals and audit log, while `breakpoint()` works in the code under development. The
proxy only serves the owner; otherwise anyone who could reach it would gain all of its permissions.
"""

import json
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from akshi_mesh.authoring.plain import PlainAgent, developer_python
from akshi_mesh.authoring.project import NativeProject
from akshi_mesh.authoring.watch import TASK_POLL_S, FileWatch
from akshi_mesh.cli import output
from akshi_mesh.client import Client
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.presentation import diagnostics
from sandbox.agent_spec import AgentSpec
from sandbox.errors import REJECTED_CODE, read_guest_error
from sandbox.runtimes.python.source import SDK

_CALLER: Final = """\
import importlib
import json

from componentize_py_types import Err


def answer(task):
    if task.sender != OWNER or task.principal != OWNER:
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
    calls: NodeCalls, source: Path, parts: Sequence[object], *, once: bool
) -> CommandFailed | None:
    """Run the agent in `source` in this process, now and after every save, until Ctrl-C."""
    sys.path.insert(0, str(SDK))
    host = import_module("akshi_testing")
    host.install()
    host.use(_MockHost(host, calls))
    calls.start()
    watch = FileWatch([source])
    while True:
        has_answered = _run_once(host, source, parts)
        if once:
            return None if has_answered else CommandFailed("the task failed")
        watch.wait_changed()


def run_outside(
    calls: NodeCalls,
    source: Path,
    project: NativeProject | None,
    parts: Sequence[dict[str, Any]],
    watch: FileWatch | None,
    *,
    variables: Callable[[], Mapping[str, str]],
) -> CommandFailed | None:
    """Run a tier 2 agent in the developer's environment: once, or after each change in `watch`.

    `variables` returns the agent's configured environment variables.
    """
    if project and project.a2a_port() is not None:
        raise UsageError(
            "--plain cannot run an A2A server, because other programs could connect to it; start "
            "it yourself to debug it, or omit --plain"
        )
    agent = PlainAgent(source, developer_python(source), project.command if project else ())
    output.note(
        f"running without a jail, with {agent.python}: the agent has your files, environment "
        "variables and network, and gets only this command's task"
    )
    while True:
        modules = FileWatch([source])
        began_s = time.perf_counter()
        outcome = agent.run(parts, calls.owner, calls.call_or_log, variables())
        if outcome.failure is None:
            _print_answer(outcome.parts, began_s)
        else:
            _print_failure(outcome.failure)
        if watch is None:
            return None if outcome.failure is None else CommandFailed("the task failed")
        if project and not modules.has_changed():
            watch.has_changed()  # skip what the program wrote itself, or it would run forever
        watch.wait_changed()


def caller_of(owner: str) -> str:
    """Return the source code of a proxy agent for `agents dev --plain`.

    The agent under development runs outside the node, so the proxy calls the node's host functions
    on its behalf. The proxy only accepts tasks from the DID `owner`, and not from its API clients.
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
        _print_failure(str(failed.value))
    except Exception as bug:
        diagnostics.error_trace(bug)
    else:
        _print_answer(answer["parts"] if isinstance(answer, dict) else answer, began_s)
        return True
    return False


def _print_answer(parts: Sequence[dict[str, Any]], began_s: float) -> None:
    output.print_lines(f"answer in {(time.perf_counter() - began_s) * 1_000:.0f} ms:")
    texts = [part["text"] for part in parts if "text" in part]
    data = [json.dumps(part["data"], ensure_ascii=False) for part in parts if "data" in part]
    output.print_quoted("\n".join(texts or data))


def _print_failure(why: str) -> None:
    code, message = read_guest_error(why)
    output.print_lines("rejected:" if code == REJECTED_CODE else "failed:")
    output.print_quoted(message)


class NodeCalls:
    """Forwards host function calls to a node, for an agent that runs outside it.

    Each call is sent as a task to the proxy agent `name`, which makes the call on the node.
    `grants` holds the proxy's permissions, as arguments of `develop`. Its code is written to
    `proxy`, which needs a folder of its own.
    """

    def __init__(self, node: Client, name: str, grants: Mapping[str, Any], proxy: Path) -> None:
        self.owner = node.call(node_operations.whoami)
        self._node = node
        self._name = name
        self._grants = grants
        self._proxy = proxy
        self._is_started = False

    def start(self) -> None:
        """Start the proxy, unless it runs. On a new node, this compiles the Python runtime."""
        if not self._is_started:
            self._proxy.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._proxy.write_text(caller_of(self.owner))
            self._node.call(operations.develop, self._name, str(self._proxy), **self._grants)
            self._is_started = True

    def close(self) -> None:
        shutil.rmtree(self._proxy.parent, ignore_errors=True)

    def call_or_log(self, function: str, arguments: Sequence[object]) -> tuple[str, str]:
        """Like `call`, but print a log line here, where the developer sees it."""
        if function != "task.log":
            return self.call(function, arguments)
        level, text = arguments
        output.print_wrapped(f"{level!s:<7} {text}")
        return "ok", ""

    def call(self, function: str, arguments: Sequence[object]) -> tuple[str, str]:
        """Call a host function. Return "ok" and its result, or a fault's code and reason."""
        self.start()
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
        return code.replace("_", "-").lower(), str(answer)


class _MockHost:
    """Takes the place of the mock host in the module `host`, which is `akshi_testing`."""

    def __init__(self, host: Any, calls: NodeCalls) -> None:
        self._host = host
        self._calls = calls

    def call(self, function: str, arguments: tuple[object, ...]) -> str:
        """Call a host function and return its result. Raises `akshi_testing.Err` if refused."""
        code, answer = self._calls.call(function, arguments)
        if code != "ok":
            raise self._host.Err(self._host.Refusal(code, answer))
        return answer


def service_notes(agent: AgentSpec) -> Iterator[str]:
    """Say where an added agent's database and S3 requests go when the node does not make them."""
    names = {*agent.url_env, *(grant.url_env for grant in agent.postgres if grant.url_env)}
    if names:
        variables = " and ".join(f"${name}" for name in sorted(names))
        yield f"without the jail, the node logs in to no database; set {variables} yourself"
    if agent.s3:
        yield (
            "without the jail, S3 requests use your own keys, at the server in your own AWS "
            f"settings, and not at {agent.s3[0].url}"
        )
