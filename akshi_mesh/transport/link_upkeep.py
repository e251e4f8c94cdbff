"""Check all links once a second: ping them, and close the untrusted, stranded and idle ones."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.transport.demand import IDLE, Demand
from akshi_mesh.transport.interfaces import is_gone
from akshi_mesh.transport.live_link import LiveLink
from akshi_mesh.transport.metered import keepalive_s
from akshi_mesh.transport.streams.multiplexer import Multiplexer
from sandbox.pacing.ticks import wait_tick

TICK_S: Final = 1.0
UNTRUSTED: Final = "it is no longer trusted"


@dataclass(eq=False, repr=False, kw_only=True)
class LinkUpkeep:
    live: Mapping[int, LiveLink]
    current: Mapping[bytes, LiveLink]
    demand: Demand
    streams: Multiplexer
    is_trusted: Callable[[bytes], bool]
    is_permanent: Callable[[bytes], bool]
    is_quiet: Callable[[bytes], bool]
    slept_s: Callable[[], float]
    probe: Callable[[], None]
    upgrade_if_due: Callable[[LiveLink, float], None]
    close: Callable[[LiveLink, str], None]
    end_need: Callable[[bytes], None]

    async def run(self) -> None:
        slept_s = self.slept_s()
        while True:
            await wait_tick(TICK_S)
            now = trio.current_time()
            before = slept_s
            slept_s = self.slept_s()
            if slept_s - before > TICK_S:
                self.probe()
            for live in list(self.live.values()):
                if self.is_trusted(live.peer):
                    self._tick(live, now)
                else:
                    self.close(live, UNTRUSTED)
            self.streams.recheck()
            self._end_stranded()
            self._end_unused(now)

    def _tick(self, live: LiveLink, now: float) -> None:
        has_streams = self.streams.has_streams(live.peer)
        quiet_s = None
        if self.is_quiet(live.peer):
            quiet_s = keepalive_s(is_direct=live.is_direct, dialled_by_us=live.dialled_by_us)
        live.link.tick(now, has_streams=has_streams, quiet_s=quiet_s)
        if not has_streams:
            self.upgrade_if_due(live, now)

    def _end_stranded(self) -> None:
        """Close links whose local address is gone, which would otherwise only time out."""
        hosts = {
            live.connection.own_host for live in self.live.values() if live.connection.own_host
        }
        if gone := set(filter(is_gone, hosts)):
            for live in [link for link in self.live.values() if link.connection.own_host in gone]:
                live.link.close(
                    f"this machine has lost the address {live.connection.own_host}", send_bye=False
                )

    def _end_unused(self, now: float) -> None:
        """Close idle on-demand links, and stop dialing peers with no pending work."""
        on_demand = [link for link in self.current.values() if not self.is_permanent(link.peer)]
        among = len(on_demand)
        for live in sorted(on_demand, key=lambda link: link.used_at):
            if not live.link.is_busy and self.demand.is_idle(
                live.peer,
                unused_s=now - live.used_at,
                dialled_by_us=live.dialled_by_us,
                among=among,
            ):
                self.close(live, IDLE)
                among -= 1
        for peer in self.demand.take_ended(now):
            self.end_need(peer)
