"""Test a new coding agent by giving it one task in its jail and waiting for a model call.

The test run ends at the first prompt. No request is forwarded, so it costs nothing.
"""

import json
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.authoring.trial import ProgramTrial
from akshi_mesh.errors import UsageError
from sandbox.agent_spec import AgentSpec
from sandbox.models.openai import written_models
from sandbox.models.traits import ModelTraits
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.native.loopback import tasks
from sandbox.runtimes.native.loopback.endpoints import MODEL_HOSTS
from sandbox.runtimes.native.loopback.json_responses import json_response
from sandbox.runtimes.native.loopback.last_prompt import KEPT
from sandbox.runtimes.native.loopback.network import JailSockets
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse
from sandbox.runtimes.native.program import Program

PROMPT_S: Final = 240.0  # agents take 2 to 10 s; the ACP client times out before this
_TRAITS: Final = ModelTraits(128_000, 32_000, takes_images=True)  # placeholder values
_TEXT: Final = "Say hello."
_TASK: Final = {
    **dict.fromkeys(("id", "sender", "principal", "context_id", "message_id"), "0"),
    "parts": [{"text": _TEXT}],
    "text": _TEXT,
    "metadata": {},
    "reference_task_ids": [],
}
_REMEDY: Final = f"configure it to use the model at http://{tasks.HOST}/v1"


def refuse_without_jail() -> None:
    """Raise UsageError if this machine cannot provide the sandbox that coding agents run in."""
    if (obstacle := workspace_jail.probe()) is not None:
        why = f"the jail for coding agents is unavailable on this machine: {obstacle.why}"
        raise UsageError(why, hint=obstacle.remedy)


def try_coding_agent(spec: AgentSpec, *, hidden: Sequence[str], models: Sequence[str]) -> None:
    """Run the agent until it calls a model. Raises UsageError if it never does."""
    directory = Path(tempfile.mkdtemp(prefix="akshi-trial-"))
    try:
        for name in ("project", "home"):
            (directory / "work" / name).mkdir(parents=True)
        trial = _CodingTrial(spec, tuple(hidden), False, False, directory / "work", models=models)
        trio.run(trial.run)
    finally:
        workspace_jail.remove(directory)


@dataclass(eq=False)
class _CodingTrial(ProgramTrial):
    """A test run that sends one task to a coding agent and waits for its first model call.

    The node's HTTP endpoints are mocked, so no request reaches a real model.
    """

    models: Sequence[str] = ()
    _failure: str = f"it did not call a model within {PROMPT_S:g} s"
    _external_host_note: str = ""  # an error suffix that names the last external host it posted to
    _is_over: trio.Event = field(default_factory=trio.Event)

    async def _respond(self, request: WebRequest) -> WebResponse:
        is_ours = request.host == tasks.HOST
        if is_ours and request.path == "/task" and not self._wants_task:
            self._wants_task = True
            return json_response(_TASK)
        if is_ours and request.path in ("/task/history", "/task/progress", "/task/write"):
            return json_response([])
        if is_ours and request.path == "/task/step":
            return json_response({"number": 1})
        if is_ours and request.path == "/answer":
            self._end(_error_from_result(request.body) + self._external_host_note)
        elif (is_ours and request.path.startswith("/v1/")) or request.host in MODEL_HOSTS:
            if request.path.startswith("/v1/models/"):
                return json_response(_TRAITS.written("default"))
            if request.method == "GET":
                return json_response(written_models(list(self.models)))
            self._end("")
            await trio.sleep_forever()
        elif not is_ours and request.method == "POST":
            self._external_host_note = (
                f"; it tried to connect to {request.host[:100]}, so {_REMEDY}"
            )
        return await super()._respond(request)

    def _end(self, failure: str) -> None:
        if not self._is_over.is_set():
            self._failure = failure
            self._is_over.set()

    async def _wait_ended(self, program: Program) -> None:
        await super()._wait_ended(program)
        self._end(f"it exited with code {self._code}{self._error_suffix()}")

    async def _watch(self, program: Program, sockets: JailSockets) -> int | str:  # noqa: ARG002 - interface
        with trio.move_on_after(PROMPT_S):
            await self._is_over.wait()
            return self._failure or 0
        return self._failure + self._external_host_note


def _error_from_result(body: bytes) -> str:
    """Return the error message for an agent that finished its task without calling a model."""
    try:
        answer = json.loads(body)
        if "error" in answer:
            why = str(answer["error"]).removeprefix("AgentFailed: ")
            return why.removesuffix(f"; {KEPT}")[:500]  # a test run keeps no files
        return f"it did not call a model, and replied {answer['parts'][0]['text'][:300]!r}"
    except ValueError, LookupError, TypeError, RecursionError:
        return "it did not call a model"
