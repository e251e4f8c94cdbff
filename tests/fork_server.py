"""Start Python programs by forking a server that has already imported their modules.

A fork has the environment, the directory, the session and the standard streams that a new process
would have. Its /proc/PID/cmdline, /proc/PID/environ and namespaces are the server's. The server
ends with the tests, and its forks end with it.

This module imports only the standard library, so that an earlier release can run a server too.
"""

import atexit
import contextlib
import ctypes
import fcntl
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import termios
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any, NoReturn

REQUEST_BYTES_MAX = 1 << 17
POLL_S = 0.005
POLL_S_MAX = 0.05
PR_SET_PDEATHSIG = 1
_ENVIRONMENT = dict(os.environ)  # as it is before any test changes it


class ForkServer:
    """A handle on the server that `command` starts. That program must call `serve`."""

    def __init__(self, command: Sequence[str]) -> None:
        self._turn = threading.Lock()
        self._requests, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                command,
                stdin=theirs,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                env=_ENVIRONMENT,
                start_new_session=True,  # only the test runner should receive Ctrl-C
            )
        atexit.register(self.close)

    def close(self) -> None:
        atexit.unregister(self.close)
        self._requests.close()
        self._process.communicate()

    def ask(self, request: dict[str, Any], *streams: int) -> Any:
        with self._turn:
            socket.send_fds(self._requests, [json.dumps(request, default=str).encode()], streams)
            try:
                answer = self._requests.recv(REQUEST_BYTES_MAX)
            except ConnectionResetError:
                answer = b""
        assert answer, f"the fork server has ended: {self._process.communicate()}"
        return json.loads(answer)

    def run(
        self, command: Sequence[str], *, timeout: float, input: bytes | None = None, **options: Any
    ) -> subprocess.CompletedProcess[str]:
        """Run `command` until it has exited and its output is closed, and return that output."""
        pipe = subprocess.PIPE
        stdin = subprocess.DEVNULL if input is None else pipe
        options = {"stdin": stdin, "stdout": pipe, "stderr": pipe, **options}
        with ServerChild(self, command, **options) as child:
            try:
                out, err = child.communicate(input, timeout)
            finally:
                child.kill()
        texts = ((data or b"").decode() for data in (out, err))
        return subprocess.CompletedProcess(command, child.returncode, *texts)


class ServerChild(subprocess.Popen[Any]):
    """Runs `command` in a fork of `server`. A terminal on `stdin` becomes its controlling one."""

    # `Popen.communicate` reads these attributes.
    _communication_started = False
    _input = None
    _sigint_wait_secs = 0

    def __init__(
        self,
        server: ForkServer,
        command: Sequence[str],
        *,
        stdin: int = subprocess.DEVNULL,
        stdout: int = 1,
        stderr: int = 2,
        cwd: Path | None = None,
        env: Mapping[str, str] | None = None,
        text: bool = False,
    ) -> None:
        self.args = command
        self.returncode = None
        self.text_mode = text
        kind = "t" if text else "b"
        self._turn = threading.Lock()
        self._server = server
        request = {
            "command": command,
            "directory": Path(cwd or ".").absolute(),
            "environment": dict(os.environ if env is None else env),
        }
        with contextlib.ExitStack() as theirs:
            self.stdin, its_in = _stream(stdin, f"w{kind}", theirs)
            self.stdout, its_out = _stream(stdout, f"r{kind}", theirs)
            stderr = its_out if stderr == subprocess.STDOUT else stderr
            self.stderr, its_err = _stream(stderr, f"r{kind}", theirs)
            self.pid = server.ask(request, its_in, its_out, its_err)

    def poll(self) -> int | None:
        with self._turn:
            if self.returncode is None:
                self.returncode = self._server.ask({"reap": self.pid})
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        start_s = time.monotonic()
        while (code := self.poll()) is None:
            waited_s = time.monotonic() - start_s
            if timeout is not None and waited_s > timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(min(POLL_S + waited_s / 10, POLL_S_MAX))
        return code


def _stream(given: int, mode: str, theirs: contextlib.ExitStack) -> tuple[IO[Any] | None, int]:
    """Return our end in `mode`, if `given` requests a pipe, and the child's end."""
    if given == subprocess.DEVNULL:
        return None, theirs.enter_context(Path(os.devnull).open("r+b")).fileno()
    if given != subprocess.PIPE:
        return None, given
    ours, its = os.pipe() if "r" in mode else reversed(os.pipe())
    theirs.callback(os.close, its)
    return os.fdopen(ours, mode), its


def serve() -> list[str]:
    """Fork and reap on request. In each fork, return its command without the first word."""
    requests = socket.socket(fileno=os.dup(0))
    server = os.getpid()
    gc.freeze()  # otherwise, garbage collection makes each fork copy all objects
    while True:
        data, streams, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not data:
            os._exit(0)  # the tests have ended
        request = json.loads(data)
        if "reap" in request:
            pid, status = os.waitpid(request["reap"], os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if pid else None
        else:
            answer = os.fork()
            if answer == 0:
                requests.close()
                _reset_process_state(request, streams, server)
                return request["command"][1:]
            for stream in streams:
                os.close(stream)
        requests.sendall(json.dumps(answer).encode())


def _reset_process_state(request: dict[str, Any], streams: Sequence[int], server: int) -> None:
    """Give this fork the state that a new process would have."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    if os.getppid() != server:
        os._exit(1)
    os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    if os.isatty(0):
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        buffering = 1 if name == "stderr" else -1
        errors = getattr(sys, name).errors
        file = os.fdopen(number, "w" if number else "r", buffering, errors=errors, closefd=False)
        setattr(sys, name, file)
        setattr(sys, f"__{name}__", file)
    sys.orig_argv = request["command"]  # `restart` executes this
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    tempfile.tempdir = None
    time.tzset()


def finish(code: int) -> NoReturn:
    """Exit as Python does, but free no objects, for which a fork would copy all of its pages."""
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None and not stream.closed:
            stream.flush()
    os._exit(code)
