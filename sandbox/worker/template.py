"""The template process of a Python agent: runs until its first host call, then forks per task.

    RUN (limits) ─▶ SDK ─▶ the agent's imports ─▶ first host call ─▶ READY ─▶ waits for requests
                                                   fork: RUN ─▶ that call ─▶ … ─▶ DONE ─▶ exits

The first call is `task.get`, unless an import reads the clock, uses randomness, prints or calls the
node. The template never sees a task or a call result, and each fork serves only one task, so no
data can leak between tasks.
"""

import gc
import os
import socket
from collections.abc import Callable
from typing import Final, NoReturn, Protocol

from sandbox.errors import Fault
from sandbox.hostcall import (
    Answer,
    AttemptLimits,
    Call,
    Faulted,
    FrameKind,
    GuestReturned,
    Parser,
    Ready,
    Run,
    encode,
)
from sandbox.kernel import seccomp
from sandbox.worker import child, confine, fork_permits
from sandbox.worker.calls import Argument, GuestCalls, is_import_note
from sandbox.worker.channel import Channel
from sandbox.worker.forking import Forking

_DOES: Final = {
    "task.now": "reads the clock",
    "task.random": "draws a random number",
    "task.log": "prints",
    "task.wait": "sleeps",
}


class TemplateGuest(Protocol):
    def run_with(self, calls: GuestCalls, limits: AttemptLimits) -> GuestReturned | Faulted: ...


def serve(
    parameters: child.ChildParameters,
    load: Callable[[bytes, Channel], TemplateGuest],
    requests: socket.socket,
) -> NoReturn:
    """Run the pre-initialized process from which a Python agent's tasks are forked.

    `requests` is an inherited socket connected to the fork server (zygote).
    """
    lock = parameters.lock
    assert lock is not None, "without a jail, there are no templates"

    def jail(_modules: bytes) -> confine.Jail:
        os.setpgid(0, 0)  # no fork can leave this group, so the zygote can kill them all
        fork_permits.hand_over(lock, requests)
        return confine.Jail.TEMPLATE

    def run(channel: Channel, modules: bytes) -> None:
        guest = load(modules, channel)
        seccomp.install(lock, seccomp.no_new_code(lock, is_last=False))
        request = channel.receive()
        assert isinstance(request, Run), "expected a Run frame"
        calls = _ForkingCalls(channel, Forking(lock, requests, (parameters.channel,)))
        end = guest.run_with(calls, request.limits)
        calls.become_fork("an import traps")  # unless this is a fork; every task reports the trap
        channel.send(end)

    child.run_jailed(parameters, run, jail)


class _ForkingCalls(GuestCalls):
    """Handles a Python agent's host calls in the pre-initialized process that tasks fork from.

    At the agent's first host call, the process pauses and begins forking one child per task. Each
    child completes the call and continues running the agent.
    """

    def __init__(self, channel: Channel, forking: Forking) -> None:
        super().__init__(channel, "")
        self._forking = forking
        self._importing = ""
        self._is_fork = False

    def answer(self, function: str, arguments: tuple[Argument, ...]) -> str | Fault:
        if is_import_note(function, arguments):
            self._importing = str(arguments[1])
        elif not self._is_fork:
            self._fork_at(function)
        return super().answer(function, arguments)

    def allows_large_uploads(self) -> bool:
        self._fork_at("http-fetch.fetch")  # only a fork knows its task
        return super().allows_large_uploads()

    def _fork_at(self, function: str) -> None:
        does = _DOES.get(function, f"calls {function}")
        self.become_fork(self._importing and f"the import of {self._importing} {does}")

    def become_fork(self, early_call: str) -> None:
        """Tell the node that this process is ready, then fork a child for each task.

        This only returns in a sandboxed child that has received its task. `early_call` describes
        the host call that interrupted the agent's imports, or is empty.
        """
        if self._is_fork:
            return
        _warm_up()
        gc.freeze()  # a collection in a fork would copy the pages of these objects
        self._channel.send(Ready(jailed=True, early_call=early_call))
        self._channel.move_to(self._forking.fork_on_request())
        self._is_fork = True
        request = self._channel.receive()
        assert isinstance(request, Run), "expected a Run frame"
        self._task = request.task
        self._allows_large_uploads = request.allows_large_uploads


def _warm_up() -> None:
    """Encode and parse sample frames, to warm Python's caches once instead of in every fork."""
    parser = Parser(frozenset(FrameKind))
    call = Call.of_guest(0, "inference.prompt", ('{"a": [1, "b"]}',))
    for frame in (Run(AttemptLimits(1), ""), call, Answer(0, ""), GuestReturned(True, "", 0)):
        parser.feed(encode(frame))
        parser.next()
