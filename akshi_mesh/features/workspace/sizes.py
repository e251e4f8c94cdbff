"""Cache workspace sizes, because measuring can take seconds and the dashboard polls often."""

from pathlib import Path
from typing import Final

import trio

from sandbox.runtimes.native import workspace_jail

FRESH_S: Final = 30.0  # how long a size is cached while the workspace is in use


class WorkspaceSizes:
    """The most recently measured size of each workspace."""

    def __init__(self) -> None:
        self._bytes: dict[Path, int] = {}
        self._begun: dict[Path, tuple[int | None, float]] = {}

    def of(self, directory: Path) -> int | None:
        return self._bytes.get(directory)

    def forget(self, directory: Path) -> None:
        self._bytes.pop(directory, None)
        self._begun.pop(directory, None)

    async def measure(self, directory: Path, used_ms: int | None) -> None:
        """Measure and cache the disk usage of the workspace `directory`, unless already up to date.

        `used_ms` is when the workspace was last used, or None while it is in use. The measurement
        runs in a thread, which finishes and caches its result even if this call is cancelled.
        """
        await trio.lowlevel.checkpoint()
        now_s = trio.current_time()
        last = self._begun.get(directory)
        if last and last[0] == used_ms and (used_ms is not None or now_s < last[1] + FRESH_S):
            return

        def walk() -> None:
            self._bytes[directory] = workspace_jail.size_of(directory)[0]

        self._begun[directory] = used_ms, now_s
        await trio.to_thread.run_sync(walk, abandon_on_cancel=True)
