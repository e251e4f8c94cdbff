"""The zygote: a process with wasmtime loaded, from which all workers are forked.

The node starts it before it reads its key (`python -I`, with an empty
environment), so the zygote never has secrets. It has one thread, and a control socket as standard
input. If either side ends, the other notices it at the socket, and the workers die with the
zygote (`kernel/processes.py`).
"""

import contextlib
import errno
import gc
import os
import select
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

from wasmtime import WasmtimeError

from sandbox.kernel import libc, processes, seccomp
from sandbox.rules.sql import STOP
from sandbox.worker import child, confine, database, fork_permits, settings, template
from sandbox.worker.confine import lower_priority
from sandbox.worker.contract import ContractBroken
from sandbox.worker.control import (
    HAS_TEMPLATES,
    JAILS,
    REQUEST_BYTES,
    ChildEvent,
    ChildReport,
    Purpose,
    SpawnRequest,
    compiler_threads,
)
from sandbox.worker.fork_permits import ForkPermits
from sandbox.worker.guest import WasmEngine
from sandbox.worker.python import PythonRuntime, jail_for_compiling

_DESCRIPTORS_PER_REQUEST = 2
_EXIT_SIGNALLED = 1
_IN_PYTHON = frozenset({Purpose.PYTHON_WORK, Purpose.PYTHON_TEMPLATE, Purpose.PYTHON_COMPILE})


class _Child(NamedTuple):
    number: int
    group: int | None  # for a template and its forks: the pid of the template


@dataclass(eq=False, repr=False)
class ZygoteProcess:
    """The fork server: forks worker processes for the node, and reports their exit statuses."""

    control: socket.socket
    _: KW_ONLY
    load: child.Load
    compile_: child.Compile
    python: PythonRuntime

    def __post_init__(self) -> None:
        self._pid = os.getpid()
        self._lock: seccomp.Table | None = None
        self._children: dict[int, _Child] = {}  # by pid
        self._templates: dict[int, ForkPermits] = {}  # by number
        self._groups: dict[int, set[int]] = {}  # each template's PID and its forks' PIDs
        # Each child has a descriptor here. `poll` would scan all of them at every event.
        self._poll = select.epoll() if sys.platform == "linux" else select.poll()
        self._handlers: dict[int, Callable[[], None]] = {}  # by descriptor

    def serve(self) -> None:
        """Fork and reap children until the node closes the control socket."""
        self._lock = confine.find()
        abilities = 0
        if self._lock is not None:
            abilities = JAILS | (HAS_TEMPLATES if fork_permits.are_possible(self._lock) else 0)
        # Exclude all current objects from garbage collection, because children share their pages.
        gc.collect()
        gc.freeze()
        self._report(ChildEvent.STARTED, 0, abilities)
        self._watch(self.control.fileno(), self._take_request)
        while self.control.fileno() in self._handlers:
            ready = [(fd, self._handlers[fd]) for fd, _ in self._poll.poll()]
            for descriptor, handle in ready:
                if self._handlers.get(descriptor) is handle:  # a handler may have closed it
                    handle()

    def _watch(
        self, descriptor: int, handle: Callable[[], None], events: int = select.POLLIN
    ) -> None:
        self._handlers[descriptor] = handle
        self._poll.register(descriptor, events)

    def _unwatch(self, descriptor: int) -> None:
        del self._handlers[descriptor]
        self._poll.unregister(descriptor)

    def _take_request(self) -> None:
        data, descriptors, _, _ = socket.recv_fds(
            self.control, REQUEST_BYTES, _DESCRIPTORS_PER_REQUEST
        )
        if not data:
            self._unwatch(self.control.fileno())
            return
        request = SpawnRequest.unpack(data)
        try:
            if request.purpose is Purpose.FORK:
                self._request_fork(request)
            else:
                self._spawn(request, tuple(descriptors))
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _spawn(self, request: SpawnRequest, payloads: Sequence[int]) -> None:
        inherited = frozenset[int]()
        if request.purpose in _IN_PYTHON:
            code, *payloads = payloads
            try:
                self.python.use(code, request.growth_bytes)
            except OSError, WasmtimeError, ContractBroken:
                self._report(ChildEvent.REFUSED, request.number, errno.ENOEXEC)
                return
            inherited = self.python.descriptors
        assert _threads() == 1, "forking is only safe with a single thread"
        theirs, ours = socket.socketpair()
        requests, for_template = socket.socketpair()  # only a template keeps its end
        with theirs, ours, requests, for_template:
            watch = processes.ChildWatch()
            try:
                pid = os.fork()
            except OSError as refused:
                watch.close()
                self._report(ChildEvent.REFUSED, request.number, refused.errno or 0)
                return
            if pid == 0:
                parameters = child.ChildParameters(
                    channel=ours.fileno(),
                    payloads=tuple(payloads),
                    parent_pid=self._pid,
                    memory_bytes=request.memory_bytes,
                    lock=self._lock,
                    inherited=inherited | watch.held,
                )
                try:
                    self._run_child(request, parameters, for_template)
                finally:
                    os._exit(child.EXIT_BUG)
            for_template.close()
            is_template = request.purpose is Purpose.PYTHON_TEMPLATE
            group = (
                pid if is_template and self._add_template(request.number, pid, requests) else None
            )
            self._adopt(pid, _Child(request.number, group), theirs, watch)

    def _run_child(
        self, request: SpawnRequest, parameters: child.ChildParameters, requests: socket.socket
    ) -> NoReturn:
        if request.purpose not in _IN_PYTHON and (request.features or request.growth_bytes):
            # Only this child has such an engine.
            features = settings.features_of(request.features)
            engine = WasmEngine(features=features, growth_bytes=request.growth_bytes)
            self.load = engine.load
            self.compile_ = engine.compile
        match request.purpose:
            case Purpose.WORK:
                child.work(parameters, self.load)
            case Purpose.PYTHON_WORK:
                child.work(parameters, self.python.load)
            case Purpose.PYTHON_TEMPLATE:
                kept = replace(parameters, inherited=parameters.inherited | {requests.fileno()})
                template.serve(kept, self.python.load, requests)
            case Purpose.DATABASE:
                database.serve(parameters)
            case Purpose.PYTHON_COMPILE:
                child.compile_component(parameters, self.python.compile)
            case Purpose.PYTHON_RUNTIME:
                compile_ = self.python.compiler(compiler_threads())
                child.compile_component(parameters, compile_, jail_for_compiling)
            case _:
                child.compile_component(parameters, self.compile_)

    def _adopt(
        self, pid: int, new: _Child, channel: socket.socket, watch: processes.ChildWatch
    ) -> None:
        # The PID cannot have been reused, because we have not reaped the child yet.
        watch.begin(pid, channel)
        self._children[pid] = new
        if new.group is not None:
            self._groups.setdefault(new.group, set()).add(pid)
        self._watch(watch.descriptor, partial(self._reap, pid, watch))
        self._report(ChildEvent.SPAWNED, new.number, pid, channel.fileno(), watch.descriptor)

    def _reap(self, pid: int, watch: processes.ChildWatch) -> None:
        number, group = self._children.pop(pid)
        self._unwatch(watch.descriptor)
        watch.close()
        if pid == group:
            self._remove_template(number)
        if group is not None:
            self._groups[group].remove(pid)
        if group is None or self._groups[group]:
            status = processes.reap(pid)
        else:
            del self._groups[group]
            status = _end_group(group, last=pid)
        self._report(ChildEvent.EXITED, number, os.waitstatus_to_exitcode(status))

    def _add_template(self, number: int, pid: int, requests: socket.socket) -> bool:
        """Receive the seccomp listener through which the template process `pid` asks to fork.

        Return False if the process died before sending it.
        """
        assert self._lock is not None, "the node asks for templates only if there is a jail"
        _, listeners, _, _ = socket.recv_fds(requests, 1, 1)  # safe to block: no guest code ran yet
        for listener in listeners:
            permits = self._templates[number] = ForkPermits(
                pid, requests.dup(), listener, self._lock
            )
            self._watch(listener, partial(self._decide, permits))
        return bool(listeners)

    def _remove_template(self, number: int) -> None:
        permits = self._templates.pop(number)
        self._unwatch(permits.listener)
        permits.close()
        for coming in list(permits.coming):
            self._refuse_fork(permits, coming)

    def _request_fork(self, request: SpawnRequest) -> None:
        try:
            permits = self._templates[request.template]
            channel = permits.request(request.number)
        except KeyError, OSError:
            self._report(ChildEvent.REFUSED, request.number, errno.EAGAIN)
            return
        # If the fork fails or dies before announcing itself, its channel hangs up.
        self._watch(channel.fileno(), partial(self._refuse_fork, permits, request.number), 0)

    def _refuse_fork(self, permits: ForkPermits, number: int) -> None:
        with permits.coming.pop(number) as channel:
            self._unwatch(channel.fileno())
        self._report(ChildEvent.REFUSED, number, errno.EAGAIN)

    def _decide(self, permits: ForkPermits) -> None:
        if (forked := permits.decide(self._children)) is not None:
            number, pid = forked
            with permits.coming.pop(number) as channel:
                self._unwatch(channel.fileno())
                self._adopt(pid, _Child(number, permits.pid), channel, processes.ChildWatch())

    def _report(self, event: ChildEvent, number: int, value: int, *descriptors: int) -> None:
        data = ChildReport(event, number, value).pack()
        if descriptors:
            socket.send_fds(self.control, [data], list(descriptors))
        else:
            self.control.sendall(data)


def _end_group(group: int, *, last: int) -> int:
    """Kill and reap the process group `group`, and return the wait status of the PID `last`.

    `last` is the group's last known process.

    Any other process in the group is a fork that evaded tracking, or died before it was tracked.
    """
    os.killpg(group, signal.SIGKILL)  # the ID cannot be reused until `last` is reaped
    _, status = os.waitpid(last, 0)
    with contextlib.suppress(ChildProcessError):
        while True:
            os.waitpid(-group, 0)
    return status


def _threads() -> int:
    if not libc.LINUX:
        return 1
    return sum(1 for _ in Path("/proc/self/task").iterdir())


def prepare() -> None:
    """Set up the fork server's process: ignore Ctrl-C, lower its priority and disable core dumps.

    On Linux, also have the kernel kill it when the node exits.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the node blocks signals for its watchdog
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(STOP, signal.SIG_IGN)  # a child may get this signal before it has a handler
    if libc.LINUX:
        libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
        libc.prctl(libc.PR_SET_DUMPABLE, 0)
    lower_priority()
    confine.no_core()


def main() -> int:
    """Run the fork server (zygote), taking the node's requests from the socket on stdin."""
    prepare()
    engine = WasmEngine()
    control = socket.socket(fileno=os.dup(0))
    try:
        ZygoteProcess(
            control, load=engine.load, compile_=engine.compile, python=PythonRuntime()
        ).serve()
    except BrokenPipeError, ConnectionResetError:
        return _EXIT_SIGNALLED
    return 0


if __name__ == "__main__":
    sys.exit(main())
