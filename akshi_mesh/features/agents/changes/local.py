"""Let a change of runtime.toml, which blocks, use its node from a thread."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operation, OwnerCall
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import Config
from akshi_mesh.features.agents.packages.records import AgentRecords
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import reloading
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.errors import UnknownAgent

P = ParamSpec("P")
ResultT = TypeVar("ResultT")


@dataclass(eq=False, repr=False, kw_only=True)
class EditedNode:
    """A running or stopped node. `run` is for its loop, the other methods are for the change.

    Attributes:
        path: returns the file of its configuration.
        me: returns its public key.
        records: of its agents; a change calls their methods through `on_loop`.
        settle: finishes or drops interrupted changes, as these agents of the file say.
        approve: approves this CID for an agent, whose files must have it.
        trial: returns why the code of an agent cannot start, or an empty text. Raises JailMissing.
        forget: drops what the node knows of a removed agent beside the file.
    """

    home: Home
    path: Callable[[], Path]
    me: Callable[[], bytes]
    is_running: bool
    owner_call: OwnerCall
    records: AgentRecords
    settle: Callable[[Iterable[AgentSpec]], None]
    approve: Callable[[AgentSpec, str], Awaitable[None]]
    trial: Callable[[AgentSpec], Awaitable[str]]
    forget: Callable[[str], object] = bool
    _one_at_a_time: trio.Lock = field(default_factory=trio.Lock)

    async def run(
        self,
        change: Callable[Concatenate["EditedNode", P], ResultT],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ResultT:
        """Run `change` in a thread, after the earlier ones."""
        async with self._one_at_a_time:
            try:
                return await trio.to_thread.run_sync(partial(change, self, *args, **kwargs))
            except OSError as failure:
                where = f"{failure.filename}: " if failure.filename else ""
                why = f"{where}{(failure.strerror or str(failure)).lower()}"
                raise BadRequest(why, hint="akshi-node doctor") from failure

    def call(
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        return trio.from_thread.run(partial(self.owner_call, operation, *args, **kwargs))

    def on_loop(
        self, function: Callable[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call a function that uses the node's database, which belongs to the loop."""
        return trio.from_thread.run_sync(partial(function, *args, **kwargs))

    def edit(self) -> ConfigEdit:
        return ConfigEdit(self.path())

    def last_config(self) -> Config:
        """Return the configuration as its file is now. Raises UsageError."""
        return self.edit().check()

    def written(self, name: str) -> dict[str, Any]:
        """Return the section of an agent; empty if the file has none. Raises UsageError."""
        edit = self.edit()
        edit.check()
        return next((one for one in edit.get(("agents",), []) if one["name"] == name), {})

    def find(self, name: str) -> AgentSpec | None:
        return next((spec for spec in self.last_config().agents if spec.name == name), None)

    def spec(self, name: str) -> AgentSpec:
        """Return an agent of the file. Raises UnknownAgent."""
        if (spec := self.find(name)) is None:
            raise UnknownAgent(name)
        return spec

    def reload(self) -> None:
        """Let a running node use the file as it is written. Raises CommandFailed."""
        if self.is_running:
            with reloading():
                self.call(node_operations.reload)
