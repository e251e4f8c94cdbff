"""An event loop for one thread. Its connections carry HTTP requests, as those of `akshi_web` do."""

import asyncio
import concurrent.futures
import math
import selectors
import ssl

import akshi_calls
import akshi_clock
import akshi_jobs
import akshi_limits
from akshi_values import Cancelled
from akshi_web import Connection, look_up

_BUSY_TURNS_MAX = 64  # a loop that always has work still looks at jobs and calls so often
_ENDS_OF_WAITS = ("_release_waiter", "_handle_timeout")  # of `asyncio.wait` and `as_completed`
_HELLO = b"\x16akshi "  # begins a connection over TLS, in place of a handshake


class _Waiter(selectors._BaseSelectorImpl):
    """Waits for jobs, open calls and the time: there are no files and sockets to wait for."""

    def __init__(self, loop) -> None:
        super().__init__()
        self._loop, self._busy_turns = loop, 0

    def select(self, timeout=None):
        self._busy_turns = self._busy_turns + 1 if timeout == 0 else 0
        if not self._busy_turns % _BUSY_TURNS_MAX:
            self._loop.wait(math.inf if timeout is None else timeout)
        self._loop.before_timers()
        return []


class Loop(asyncio.SelectorEventLoop):
    """The loop of `asyncio.run`. What belongs into a thread is a job of `akshi_jobs`.

    While such a job waits, the loop turns on top of it, so its timers fire in time.
    """

    def __init__(self) -> None:
        akshi_jobs.forbid_repeat()
        self._pool = concurrent.futures.ThreadPoolExecutor()
        self._job_left_s = None  # during a turn on top of a job: how long that turn may wait
        self._held_turns = 0  # in which no timer fires, since answers have come before it
        self._skips_timers = False
        super().__init__(_Waiter(self))

    def time(self) -> float:
        if self._skips_timers:  # the loop asks which of them are due
            self._skips_timers = False
            return 0.0
        return akshi_clock.monotonic()

    def has_timers(self) -> bool:
        return any(not timer.cancelled() for timer in self._scheduled)

    def has_work(self) -> bool:
        return bool(self._ready) or self.has_timers() or akshi_calls.are_awaited()

    def wait(self, seconds: float) -> None:
        """Run a job, or wait for a call or the time."""
        if self._job_left_s is not None:
            akshi_calls.block(min(seconds, self._job_left_s))
        elif akshi_jobs.are_waiting():
            below, akshi_jobs.loop = akshi_jobs.loop, self
            asyncio._set_running_loop(None)  # a thread has none
            try:
                akshi_jobs.run_next()
            finally:
                asyncio._set_running_loop(self)
                akshi_jobs.loop = below
        else:
            akshi_calls.block(min(seconds, akshi_jobs.aside_left_s()))

    def before_timers(self) -> None:
        """Let answers that came while the loop was blocked go before the timers that are due."""
        if akshi_calls.are_open() and self._scheduled and self._scheduled[0].when() <= self.time():
            while akshi_calls.are_open() and akshi_calls.wait_any(0):
                self._held_turns = _BUSY_TURNS_MAX
        self._held_turns = max(self._held_turns - 1, 0) if self._ready else 0
        self._skips_timers = bool(self._held_turns) or not self._scheduled

    def turn_above(self, job, left_s: float) -> bool:
        """Turn once while `job` waits, for at most `left_s`; return False if there is no need."""
        if self._stopping:
            if job.made is not None:
                raise akshi_limits.SetAside
            if job.waits_for.is_question:  # the reply may never come
                job.drop()
            return job.is_dropped
        if not self.has_work() or akshi_jobs.holds_lock():
            return False
        left_s = min(left_s, self._spare_covered(job))
        outer = self._job_left_s, akshi_limits.limits
        akshi_jobs.current, akshi_jobs.loop, akshi_limits.limits = None, None, []
        self._job_left_s = left_s
        asyncio._set_running_loop(self)
        try:
            self._run_once()
        finally:
            asyncio._set_running_loop(None)
            akshi_jobs.current, akshi_jobs.loop = job, self
            self._job_left_s, akshi_limits.limits = outer
        return True

    def _spare_covered(self, top) -> float:
        """Keep timers from blaming a job that has its answer, and lies below `top`.

        Return the time until the next such job has slept enough.
        """
        waiting = [job for job in akshi_jobs.stack if job is not top and job.waits_for]
        covered = [job for job in waiting if job.waits_for.is_over()]
        for timer in [one for one in self._scheduled if covered and not one.cancelled()]:
            limit = getattr(timer._callback, "__self__", None)
            if isinstance(limit, asyncio.Timeout):
                for job in covered:
                    if job.awaiter is not None and job.awaiter is limit._task._fut_waiter:
                        job.postponed.append((limit, limit.when() - self.time()))
                        timer.cancel()
            elif (
                getattr(timer._callback, "__name__", "") in _ENDS_OF_WAITS and top.made is not None
            ):
                self._held_turns = _BUSY_TURNS_MAX
                raise akshi_limits.SetAside
        return min((j.waits_for.left_s() for j in waiting if j not in covered), default=math.inf)

    def resume_timeouts(self, job) -> None:
        """Start the timeouts again that `_spare_covered` has stopped."""
        while job.postponed:
            limit, left_s = job.postponed.pop()
            if limit._state.name == "ENTERED":
                limit._timeout_handler = self.call_later(left_s, limit._on_timeout)

    def _make_self_pipe(self) -> None:
        self._internal_fds = 0

    def _close_self_pipe(self) -> None:
        pass

    def _write_to_self(self) -> None:
        pass

    async def create_connection(
        self, protocol_factory, host=None, port=None, *, ssl=None, server_hostname=None, **_
    ):
        connection = Connection()
        connection.connect((host, port))
        if ssl:
            connection.over_tls(server_hostname)
        protocol = protocol_factory()
        return _Transport(self, connection, protocol), protocol

    async def getaddrinfo(self, host, port, **more):
        return look_up(host, port, **more)

    def run_in_executor(self, executor, function, *arguments):
        pool = executor if isinstance(executor, akshi_jobs.Pool) else self._pool
        future = pool.submit(function, *arguments)
        job = future.job
        job.awaiter = asyncio.wrap_future(future, loop=self)
        job.awaiter.add_done_callback(lambda done: done.cancelled() and job.drop())
        return job.awaiter


class _Transport(asyncio.Transport):
    """Sends a request when it is complete, and gives a protocol the whole response."""

    def __init__(self, loop, connection, protocol) -> None:
        names = {"peername": connection.getpeername(), "sockname": connection.getsockname()}
        super().__init__({"socket": connection, **names})
        self._loop, self._connection, self._protocol = loop, connection, protocol
        self._is_closing, self._asking = False, None
        protocol.connection_made(self)

    def write(self, data) -> None:
        if data.startswith(_HELLO):
            self._connection.over_tls(data[len(_HELLO) :].decode())
            return
        if self._connection.keep(data) and self._asking is None:
            self._asking = self._loop.create_task(self._ask())

    async def _ask(self) -> None:
        try:
            self._deliver(await akshi_calls.awaited(self._connection.recv, -1))
        except (Exception, Cancelled) as refusal:
            self._end(refusal)

    def _deliver(self, response: bytes) -> None:
        if not self._is_closing:
            self._loop.call_soon(self._protocol.data_received, response)
            self._loop.call_soon(self._protocol.eof_received)

    def _end(self, why=None) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._loop.call_soon(self._protocol.connection_lost, why)

    abort = close = _end

    def is_closing(self) -> bool:
        return self._is_closing

    def get_protocol(self):
        return self._protocol

    def set_protocol(self, protocol) -> None:
        self._protocol = protocol

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high=None, low=None) -> None: ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class _Bytes:
    """What `ssl.MemoryBIO` is: bytes between a program and its connection."""

    def __init__(self) -> None:
        self._data, self.eof = bytearray(), False

    @property
    def pending(self) -> int:
        return len(self._data)

    def read(self, count=-1) -> bytes:
        count = len(self._data) if count < 0 else count
        data = bytes(self._data[:count])
        del self._data[:count]
        return data

    def write(self, data) -> int:
        self._data += data
        return len(data)

    def write_eof(self) -> None:
        self.eof = True


class _Plain(ssl.SSLObject):
    """Encrypts nothing: the node does. It tells the connection that it shall be over TLS."""

    def __init__(self, incoming, outgoing, host) -> None:
        self._incoming, self._outgoing = incoming, outgoing
        self._host = host.encode() if isinstance(host, str) else host or b""

    def do_handshake(self) -> None:
        self._outgoing.write(_HELLO + self._host)

    def read(self, count=1024) -> bytes:
        if not self._incoming.pending and not self._incoming.eof:
            raise ssl.SSLWantReadError
        return self._incoming.read(count)

    def write(self, data) -> int:
        return self._outgoing.write(data)

    def __getattr__(self, name):
        return lambda *_: None  # such as `selected_alpn_protocol`


def _wrap_bio(_context, incoming, outgoing, server_side=False, server_hostname=None, session=None):
    return _Plain(incoming, outgoing, server_hostname)


ssl.MemoryBIO, ssl.SSLContext.wrap_bio = _Bytes, _wrap_bio
