"""Run Delta Chat's core in a jail, and call it with JSON-RPC over its standard streams.

The core parses mail from anyone, so its responses and its directory are treated as untrusted.
"""

import itertools
import json
import os
import secrets
import shlex
import stat
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from importlib import invalidate_caches
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.assistant.channels.messenger import ContentRejected, SessionLost, valid_text
from akshi_mesh.context.node_context import NodeContext
from sandbox.errors import JailMissing
from sandbox.jail.policy import JailPolicy
from sandbox.pacing.rate import LoopShare
from sandbox.runtimes.native.side_program import running_side

VERSION: Final = "2.65.0"  # as in pyproject.toml
LINE_BYTES_MAX: Final = 16 << 20
MEMORY_BYTES: Final = 1 << 30  # the core needs 24 MB, plus several copies of a large mail
FILE_BYTES_MAX: Final = 2 << 30  # for its database
WRITE_S: Final = 5.0  # a core that reads no requests for this long is stuck
_NO_JAIL: Final = 'read the line "programs" of: akshi-node doctor'

_Responses = trio.MemoryReceiveChannel[dict[str, Any]]


class DeltaChatCore:
    """A running core. `directory` is the only place where it can write."""

    def __init__(self, stdin: trio.abc.SendStream, directory: Path) -> None:
        self.directory = directory
        self._stdin = stdin
        self._sending = trio.Lock()
        self._numbers = itertools.count(1)
        self._waiting: dict[int, trio.MemorySendChannel[dict[str, Any]]] = {}
        self._has_ended = False
        self._events_call: _Responses | None = None

    async def call(self, method: str, *params: object) -> Any:
        """Call a method. Raises ContentRejected for its error, or SessionLost if the core ended."""
        return await self._result(await self._start(method, *params))

    async def next_events(self) -> list[dict[str, Any]]:
        """Wait for a batch of events. After a cancellation, the next call gets that batch."""
        self._events_call = self._events_call or await self._start("get_next_event_batch")
        batch = await self._result(self._events_call)
        self._events_call = None
        return [entry["event"] for entry in batch]

    async def _start(self, method: str, *params: object) -> _Responses:
        number = next(self._numbers)
        request = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        caller, responses = trio.open_memory_channel[dict[str, Any]](1)
        async with self._sending:
            self._waiting[number] = caller
            # A request that was cut off would corrupt the next one.
            with trio.move_on_after(WRITE_S, shield=True), suppress(trio.BrokenResourceError):
                await self._stdin.send_all(json.dumps(request).encode() + b"\n")
                if not self._has_ended:
                    return responses
        raise SessionLost("the Delta Chat core has exited")

    async def _result(self, responses: _Responses) -> Any:
        try:
            response = await responses.receive()
        except trio.EndOfChannel:
            raise SessionLost("the Delta Chat core has exited") from None
        match response:
            case {"error": {"message": message}}:
                raise ContentRejected(valid_text(message)[:1_000])
        return response.get("result")

    async def read_responses(self, stdout: trio.abc.ReceiveStream) -> None:
        """Pass responses to their callers, until the core exits or breaks the protocol."""
        share = LoopShare()
        pending = bytearray()
        try:
            async for data in stdout:
                pending += data
                if len(pending) > LINE_BYTES_MAX:
                    return
                if b"\n" in data:
                    *lines, pending = pending.split(b"\n")
                    with share:
                        for response in map(json.loads, lines):
                            if caller := self._waiting.pop(response["id"], None):
                                caller.send_nowait(response)
                await share.settle()
        except ValueError, LookupError, TypeError, RecursionError:
            return
        finally:
            self._has_ended = True
            for caller in self._waiting.values():
                caller.close()

    def read_file(self, path: str, bytes_max: int) -> bytes:
        """Read a file that the core named, without leaving its directory. This blocks."""
        try:
            names = Path(path).relative_to(self.directory).parts
            with ExitStack() as stack:
                opened = os.open(self.directory, os.O_RDONLY)
                stack.callback(os.close, opened)
                for name in names:
                    if name == "..":
                        raise ValueError(name)
                    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
                    opened = os.open(name, flags, dir_fd=opened)
                    stack.callback(os.close, opened)
                status = os.fstat(opened)
                if not stat.S_ISREG(status.st_mode) or status.st_size > bytes_max:
                    raise ValueError(path)
                with open(opened, "rb", closefd=False) as file:
                    return file.read(bytes_max)
        except (OSError, ValueError) as failure:
            raise ContentRejected("Delta Chat did not store a readable file") from failure

    def write_file(self, data: bytes) -> Path:
        """Write a new file that the core can read. This blocks."""
        path = self.directory / f"outgoing-{secrets.token_hex(8)}"
        with path.open("xb") as file:  # exclusive creation does not follow a link
            file.write(data)
        return path


def core_program() -> str:
    """Return the path of the core. Raises SessionLost if the extra is not installed."""
    invalidate_caches()  # the owner may have installed it while the node runs
    found = find_spec("deltachat_rpc_server")
    if found is None or found.origin is None:
        hint = f"{shlex.quote(sys.executable)} -m pip install deltachat-rpc-server=={VERSION}"
        why = "Delta Chat needs the package deltachat-rpc-server, which is not installed"
        raise SessionLost(why, hint=hint, needs_owner=True)
    return str(Path(found.origin).with_name("deltachat-rpc-server"))


def _prepare(directory: Path, hidden: Sequence[str]) -> JailPolicy:
    program = core_program()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for leftover in directory.glob("outgoing-*"):
        leftover.unlink()
    return JailPolicy(
        argv=(program,),
        env=(
            ("DC_ACCOUNTS_PATH", str(directory / "accounts")),
            ("TOKIO_WORKER_THREADS", "2"),  # the default is one per CPU
            ("RUST_LOG", "off"),
        ),
        run=(program,),
        write=(str(directory),),
        hidden=tuple(hidden),
        network=True,
        memory_bytes=MEMORY_BYTES,
        file_bytes=FILE_BYTES_MAX,
    )


async def _discard(stream: trio.abc.ReceiveStream) -> None:
    share = LoopShare()
    async for _ in stream:
        await share.settle()


@asynccontextmanager
async def running_core(node: NodeContext, name: str) -> AsyncIterator[DeltaChatCore]:
    """Run the core of a channel during the block. Raises SessionLost if it cannot start."""
    hidden = (str(node.home.security), str(node.home.database_path))
    async with AsyncExitStack() as stack:
        try:
            directory = await trio.to_thread.run_sync((node.home.channels_path / name).resolve)
            policy = await trio.to_thread.run_sync(_prepare, directory, hidden)
            side = running_side(policy, needs_jail=not node.config.sandbox.accepts_no_jail)
            program, _ = await stack.enter_async_context(side)
        except JailMissing as missing:
            why = f"the Delta Chat core could not start in a jail: {missing.why}"
            raise SessionLost(why, hint=_NO_JAIL, needs_owner=True) from missing
        except OSError as failure:
            raise SessionLost(f"the Delta Chat core did not start: {failure}") from failure
        core = DeltaChatCore(program.stdin, directory)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(core.read_responses, program.stdout)
            nursery.start_soon(_discard, program.stderr)
            yield core
            nursery.cancel_scope.cancel()
