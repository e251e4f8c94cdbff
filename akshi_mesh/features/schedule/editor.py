"""Add and remove schedules in runtime.toml, and apply the change to the running node."""

import itertools
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from akshi_mesh.errors import UsageError
from akshi_mesh.process.config_change import changing, undone_on_failure

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit


@dataclass(frozen=True, slots=True)
class ScheduleEditor:
    """Adds and removes schedules in the runtime.toml at `path`, and reloads the node.

    After an error, the file is unchanged.
    """

    path: Path
    reload: Callable[[], Awaitable[object]]

    async def add(self, agent: str, table: Mapping[str, object], taken: set[str]) -> str:
        """Add an [[agents.schedules]] table, and return its ID. It gets no name in `taken`."""
        edit = await self._apply(lambda edit: _append(edit, agent, table, taken))
        added = edit.get((*edit.agent(agent), "schedules"))[-1]
        return f"{agent}/{added['name']}"

    async def remove(self, schedule_id: str) -> None:
        await self._apply(lambda edit: _remove(edit, schedule_id))

    async def change(self, schedule_id: str, values: Mapping[str, object]) -> None:
        await self._apply(lambda edit: _change(edit, schedule_id, values))

    async def set_zone(self, agent: str, name: str) -> None:
        await self._apply(lambda edit: edit.set((*edit.agent(agent), "timezone"), name))

    async def _apply(self, change: Callable[[ConfigEdit], None]) -> ConfigEdit:
        def write() -> ConfigEdit:
            with changing(self.path) as edit:
                change(edit)
            return edit

        edit = await trio.to_thread.run_sync(write)
        with undone_on_failure(edit):
            await self.reload()
        return edit


def _append(edit: ConfigEdit, agent: str, table: Mapping[str, object], taken: set[str]) -> None:
    key_path = (*edit.agent(agent), "schedules")
    existing = {other.pop("name", ""): other for other in edit.get(key_path, [])}
    for name, other in existing.items():
        if name == table.get("name") or other in (table, {**table, "wait_for_model": True}):
            why = f"schedule {agent}/{name} already exists; remove it, or choose another --name"
            raise UsageError(why)
    names = map(str, itertools.count(1))
    unused = next(name for name in names if name not in existing and name not in taken)
    edit.append(key_path, {"name": unused, **table})


def _change(edit: ConfigEdit, schedule_id: str, values: Mapping[str, object]) -> None:
    agent, _, name = schedule_id.partition("/")
    key_path = (*edit.agent(agent), "schedules" if name else "schedule")
    if name:
        names = [table.get("name") for table in edit.get(key_path, [])]
        if name not in names:
            raise UsageError(f"runtime.toml no longer has {schedule_id}", hint="akshi-node reload")
        key_path = (*key_path, names.index(name))
    for key, value in values.items():
        edit.set((*key_path, key), value)


def _remove(edit: ConfigEdit, schedule_id: str) -> None:
    agent, _, name = schedule_id.partition("/")
    if not name:
        edit.remove((*edit.agent(agent), "schedule"))
        return
    key_path = (*edit.agent(agent), "schedules")
    names = [table.get("name") for table in edit.get(key_path, [])]
    if name in names:
        # An empty `schedules = []` would make a later [[agents.schedules]] an error.
        edit.remove((*key_path, names.index(name)) if len(names) > 1 else key_path)
