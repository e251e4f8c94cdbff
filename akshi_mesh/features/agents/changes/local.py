"""Run blocking edits of runtime.toml in a worker thread that can call back into the node."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Concatenate

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operation, OwnerCall
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import Config
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.agents.packages.records import AgentRecords
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import reloading
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec


@dataclass(eq=False, repr=False, kw_only=True)
class EditedNode:
    """A running or stopped node whose configuration is being edited.

    `run` is called on the event loop and runs an editing function in a worker thread. The other
    methods are for that function to call.

    Attributes:
        path: returns the path of the configuration file.
        me: returns the node's public key.
        records: the stored agent records; access them through `on_loop`.
        settle: completes or discards interrupted agent updates, given the configured agents.
        approve: approves an agent's code by content ID (CID). Its files must match that CID.
        trial: returns why an agent cannot start, or "" if it can. Raises JailMissing.
        forget: drops a removed agent from a stopped node's copy of the configuration.
    """

    home: Home
    hooks: HomeHooks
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

    async def run[**P, ResultT](
        self,
        change: Callable[Concatenate[EditedNode, P], ResultT],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ResultT:
        """Run `change` in a worker thread, once all earlier changes have finished."""
        # A change can call an operation that makes another one. `call` runs that in the same task.
        is_nested = self._one_at_a_time.statistics().owner is trio.lowlevel.current_task()
        async with nullcontext() if is_nested else self._one_at_a_time:
            try:
                return await trio.to_thread.run_sync(partial(change, self, *args, **kwargs))
            except OSError as failure:
                where = f"{failure.filename}: " if failure.filename else ""
                why = f"{where}{(failure.strerror or str(failure)).lower()}"
                raise BadRequest(why, hint="akshi-node doctor") from failure

    def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        return trio.from_thread.run(partial(self.owner_call, operation, *args, **kwargs))

    def on_loop[**P, ResultT](
        self, function: Callable[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `function` on the event loop's thread, which owns the node's database."""
        return trio.from_thread.run_sync(partial(function, *args, **kwargs))

    def edit(self) -> ConfigEdit:
        return ConfigEdit(self.path())

    def last_config(self) -> Config:
        """Read the current configuration from disk. Raises UsageError."""
        return self.edit().check()

    def written(self, name: str) -> dict[str, Any]:
        """Return an agent's raw runtime.toml table, or {} if it has none. Raises UsageError."""
        edit = self.edit()
        edit.check()
        return next((agent for agent in edit.get(("agents",), []) if agent["name"] == name), {})

    def find(self, name: str) -> AgentSpec | None:
        return next((spec for spec in self.last_config().agents if spec.name == name), None)

    def spec(self, name: str) -> AgentSpec:
        """Return the configured agent `name`. Raises UnknownAgent."""
        return self.last_config().agent(name)

    def reload(self) -> None:
        """Reload the configuration if the node is running. Raises CommandFailed."""
        if self.is_running:
            with reloading():
                self.call(node_operations.reload)
