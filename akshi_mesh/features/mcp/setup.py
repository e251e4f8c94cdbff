"""The environment in which `adding/steps.py` runs. The CLI and the node each provide their own.

The CLI installs and tests a server in its own process, with the user's PATH. Operations do the same
work in one of the node's threads, where prompting is not possible.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import trio

from akshi_mesh.api.operation import Operation
from akshi_mesh.features.mcp.operations import ServerTrial
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.home import Home

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext


@dataclass(slots=True)
class Dialog:
    """The user interface for adding or changing an MCP server.

    This base class only collects notes, and never prompts.

    Attributes:
        environ: environment variables that fill in placeholders in the server's settings.
        can_ask: whether there is a terminal to prompt on.
    """

    environ: Mapping[str, str] = field(default_factory=dict, repr=False)
    can_ask: bool = False
    notes: list[str] = field(default_factory=list)

    def note(self, text: str, *, hint: str = "") -> None:
        self.notes.append(f"{text}: {hint}" if hint else text)

    def progress(self, what: str) -> AbstractContextManager[object]:
        del what
        return nullcontext()

    def show(
        self, table: Mapping[str, Any], definitions: Mapping[str, str], reads: Sequence[str]
    ) -> None:
        """Show a server that has started, and its tools. `reads` are those named as read-only."""

    def confirm(self, question: str, *, default: bool = False) -> bool:
        del question
        return default

    def choose[ChoiceT: str](
        self, question: str, choices: Sequence[ChoiceT], *, default: ChoiceT
    ) -> ChoiceT:
        del question, choices
        return default

    def ask_secret(self, question: str) -> str:
        del question
        return ""

    def piped_line(self) -> str:
        return ""

    def remedy(self, words: str, *, options: str) -> str:
        """Choose between two wordings of the same hint.

        This class returns `words`, which suits the API and the dashboard. The terminal subclass
        returns `options`, which names command-line flags.
        """
        del options
        return words


class BlockingCall(Protocol):
    """Calls a node operation and blocks until it returns."""

    def __call__[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT: ...


@dataclass(frozen=True, slots=True)
class ServerSetup:
    """The paths and callbacks that are needed to add, change or remove a node's MCP servers.

    Attributes:
        call: calls an operation of the node's API.
        reload: reloads the configuration if the node is running.
        run: runs an async server test to completion.
    """

    home: Home
    config_path: Path
    call: BlockingCall
    reload: Callable[[], object]
    run: Callable[[Callable[[], Awaitable[ServerTrial]]], ServerTrial]
    dialog: Dialog


class NodeSetup:
    """Runs functions that add, change or remove a running node's MCP servers.

    The functions block, so they run in a worker thread, one at a time.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._one_at_a_time = trio.Lock()

    async def __call__[ResultT](self, work: Callable[[ServerSetup], ResultT]) -> ResultT:
        node = self._node

        def call(operation: Operation[..., Any], /, *args: Any, **kwargs: Any) -> Any:
            return trio.from_thread.run(partial(node.call, operation, *args, **kwargs))

        path = config_file(node.config, node.home)
        reload = partial(call, node_operations.reload)
        setup = ServerSetup(node.home, path, call, reload, trio.from_thread.run, Dialog())
        async with self._one_at_a_time:
            # Abandon the thread, so that shutdown does not wait for an installer.
            return await trio.to_thread.run_sync(work, setup, abandon_on_cancel=True)
