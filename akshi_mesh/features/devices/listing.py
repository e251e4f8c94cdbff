"""Describe the group's devices to the owner."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.devices.operations import (
    DeviceState,
    GroupDeviceInfo,
    IndirectRoute,
    RemovalNotice,
)
from akshi_mesh.features.devices.routes import indirect_pairs
from akshi_mesh.features.devices.state import GroupState
from akshi_mesh.features.directory import operations as directory_operations
from akshi_mesh.transport.broker_url import BrokerUrl
from identity.device_group import DeviceGroup
from identity.device_records import DeviceRole, GroupDevice
from identity.errors import AkshiError
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.clock import DAY_MS

ANNOUNCED_MS: Final = DAY_MS  # how long `status` mentions a new device
DROPPED_MS: Final = 7 * DAY_MS  # how long a dropped device stays listed
AGENTS_S: Final = 3.0  # how long to wait for the devices to report their agents
ACCEPT_CONNECTIONS: Final = (
    "on either device, set reachable = true under [mesh] in runtime.toml, and reload its node"
)
SHARE_RELAY: Final = (
    "if they are on different networks, run: akshi-node devices relay; "
    f"{run_on('that device')} akshi-node devices relay"
)


@dataclass(frozen=True, slots=True)
class GroupListing:
    """Lists the owner's devices, with each one's role, connection state and agents."""

    state: GroupState
    node: NodeContext

    def devices(self) -> dict[bytes, GroupDeviceInfo]:
        """Return the owner's devices by public key, or {} if this node is not in a device group.

        Current members come first. They are followed by devices that have left, devices that have
        yet to join, and devices that lost their membership when another device was removed.
        """
        group = self.state.group
        members = self.state.members()
        if group is None or not members:
            return {}
        found = {key: self._member(group, device) for key, device in members.items()}
        for device in group.admitted:
            if device.key not in found and device.key not in self.state.pending:
                found[device.key] = self._info(device.key, device.role, "left")
        paired = dict.fromkeys(self.node.trust.store.own_devices(), DeviceRole.FULL)
        paired |= {
            key: new.role for key, new in self.state.pending.items() if not new.is_invitation
        }
        for key, role in paired.items():
            found.setdefault(key, self._info(key, role, "pending", self._next_step(key)))
        for key in self._dropped():
            note = f"if it is yours, add it again: akshi-node devices add {self.name_of(key)}"
            found.setdefault(key, self._info(key, self.state.known[key].role, "dropped", note))
        return found

    async def with_agents(self) -> list[GroupDeviceInfo]:
        """List the owner's devices, asking each one which of its agents this node may use."""
        found = self.devices()

        async def ask(key: bytes) -> None:
            with suppress(NotFound):  # it is not trusted
                listings = await self.node.call(directory_operations.agents, str(Did(key)))
                names = (agent.address.rpartition("/")[2] for agent in listings[0].agents)
                found[key] = replace(found[key], agents=tuple(names))

        with trio.move_on_after(AGENTS_S):
            async with trio.open_nursery() as nursery:
                for key in found:
                    nursery.start_soon(ask, key)
        return list(found.values())

    def find(self, who: str) -> bytes:
        """Return the key of the listed device with this name or DID."""
        devices = self.devices()
        matches = {key: info for key, info in devices.items() if who in (info.name, info.did)}
        if not matches:
            matches = {key: info for key, info in devices.items() if who in self._aliases(key)}
        if not matches:
            raise NotFound(f"you have no device named {who[:80]!r}", hint="akshi-node devices list")
        if len(matches) > 1:
            choices = ", ".join(f"{info.did} ({info.state})" for info in matches.values())
            raise BadRequest(f"several devices are named {who}", hint=f"use a DID: {choices}")
        return next(iter(matches))

    def find_former(self, who: str) -> bytes:
        """Return the key of a device that is no longer trusted. A name means its latest holder."""
        former = [
            known
            for known in self.state.known.values()
            if who in (known.name, str(Did(known.key))) and not self.node.trust.has_entry(known.key)
        ]
        if former:
            return max(former, key=lambda known: known.since_ms).key
        key = Did.parse(who).public_key if who.startswith("did:") else self.find(who)
        if key == self.node.me or self.node.trust.has_entry(key):
            why = f"could not review {who}: it is still trusted here"
            raise BadRequest(why, hint=f"akshi-node devices remove {who}")
        return key

    def routes(self) -> list[IndirectRoute]:
        """Describe the pairs that depend on a third device, one line for each device and cause."""
        me = self.node.me
        partners: dict[tuple[bytes, bytes, bool], list[str]] = {}
        for pair in indirect_pairs(self.state, self.node):
            first, second = (pair.second, pair.first) if pair.second == me else pair[:2]
            partners.setdefault((first, pair.via, pair.is_closed), []).append(self.name_of(second))
        return [
            IndirectRoute(
                f"{self.name_of(key)} reaches {', '.join(names)} "
                f"only while {self.name_of(via)} is on",
                ACCEPT_CONNECTIONS if is_closed else SHARE_RELAY,
                is_own=key == me,
            )
            for (key, via, is_closed), names in partners.items()
        ]

    def _aliases(self, key: bytes) -> set[str]:
        entry = self.node.trust.store.get(key)
        renames = self.state.group.renames(key) if self.state.group else []
        names = {rename.name for rename in renames}.union(entry.aliases if entry else ())
        return names | {self.state.members()[key].name} if key == self.node.me else names

    def own_name(self) -> str:
        if self.node.me in self.state.members():
            return self.name_of(self.node.me)
        return socket.gethostname().partition(".")[0]

    def name_of(self, key: bytes) -> str:
        entry = self.node.trust.store.get(key)
        if entry and entry.petname:
            return entry.petname
        if key in self.state.known:
            return self.state.known[key].name
        if self.state.group and (renames := self.state.group.renames(key)):
            return renames[-1].name
        admitted = self.state.group.admitted if self.state.group else []
        names = (device.name for device in reversed(admitted) if device.key == key)
        return next(names, str(Did(key)))

    def removals(self) -> list[RemovalNotice]:
        """Report if this node was removed, or which members may still trust a removed device."""
        group = self.state.group
        members = self.state.members()
        if group is None:
            return []
        if not members:
            why = "this node is no longer in its device group, because it was removed"
            return [RemovalNotice(why, "add it again from another device")]
        names = [
            self.name_of(key)
            for key in members
            if self.node.trust.has_entry(key) and not self._is_confirmed(group, key)
        ]
        if not (group.removed and names):
            return []
        why = f"the latest removal is not confirmed by {', '.join(sorted(names))}"
        remedy = "turn on each of these devices, and check: akshi-node devices list"
        return [RemovalNotice(f"{why}, which may still trust the removed device", remedy)]

    def _is_confirmed(self, group: DeviceGroup, key: bytes) -> bool:
        contact = group.contact(key)
        return key == self.node.me or (contact is not None and contact.epoch == group.epoch)

    def warnings(self) -> Iterator[str]:
        """Yield the recent membership changes that the owner should check."""
        yield from (f"{notice.why}; {notice.remedy}" for notice in self.removals())
        if self.state.group and not self.state.members():
            return
        recent_ms = self.node.trust.now_ms() - ANNOUNCED_MS
        new = [
            known.name
            for known in self.state.known.values()
            if known.is_announced and not known.ended_ms and known.since_ms > recent_ms
        ]
        if new:
            yield f"recently added to your devices: {', '.join(new)}; see: akshi-node devices list"
        if dropped := ", ".join(map(self.name_of, self._dropped())):
            yield f"dropped from your devices: {dropped}; see: akshi-node devices list"

    def _dropped(self) -> list[bytes]:
        recent_ms = self.node.trust.now_ms() - DROPPED_MS
        return [
            key
            for key, known in self.state.known.items()
            if known.is_dropped and known.ended_ms > recent_ms and key not in self.state.removed
        ]

    def _info(
        self, key: bytes, role: DeviceRole, state: DeviceState, note: str = ""
    ) -> GroupDeviceInfo:
        known = self.state.known.get(key)
        return GroupDeviceInfo(
            str(Did(key)),
            self.name_of(key),
            str(role),
            state,
            since_ms=known.since_ms if known else None,
            release=self.node.mesh.support.release_of(key) or "",
            seen_ms=self.node.directory.last_seen_ms(key),
            note=note,
        )

    def _member(self, group: DeviceGroup, device: GroupDevice) -> GroupDeviceInfo:
        key = device.key
        contact = group.contact(key)
        is_confirmed = self._is_confirmed(group, key)
        state: DeviceState = "online" if self.node.links.is_linked(key) else "offline"
        note = ""
        limited = self.state.limited.get(key)
        limited_by = self.name_of(limited.sponsor) if limited else ""
        if key == self.node.me:
            state = "here"
        elif not self.node.trust.has_entry(key):
            state = "blocked"
            note = f"not trusted here; if it is yours: akshi-node devices accept {Did(key)}"
        elif self.node.mesh.support.is_too_old(key):
            note = "needs an upgrade to receive removals"
        elif group.removed and not is_confirmed:
            note = "has not confirmed the latest removal"
        elif limited_by:
            note = (
                f"shares the limits of {limited_by}, which added it; if it is yours: "
                f"akshi-node devices accept {self.name_of(key)}"
            )
        elif state == "offline" and contact:
            note = self._missing_broker(contact.brokers)
        return replace(
            self._info(key, device.role, state, note),
            added_by=self._sponsor_name(group, device),
            is_confirmed=is_confirmed,
            limited_by=limited_by,
        )

    def _sponsor_name(self, group: DeviceGroup, device: GroupDevice) -> str:
        if device.sponsor == group.id:
            return "a device that has left"
        return "" if device.sponsor == device.key else self.name_of(device.sponsor)

    def _missing_broker(self, brokers: tuple[str, ...]) -> str:
        """Return a hint on how to reach a device through one of its `brokers`.

        Return "" if the device has no usable broker, or this node already uses one of them.
        """
        if not brokers or any(str(url) in brokers for url in self.node.config.mesh.brokers):
            return ""
        try:
            url = BrokerUrl.parse(brokers[-1])
        except AkshiError:
            return ""
        if url.is_iroh:
            return f"to reach it through its relay: akshi-node devices relay {url}"
        return f"to reach it through its broker, add {url} to [mesh] brokers"

    def _next_step(self, key: bytes) -> str:
        if self.node.mesh.support.is_too_old(key):
            return "needs an upgrade to join the group and receive removals"
        if key in self.state.pending:
            return f"{run_on('that device')} akshi-node devices accept {self.node.did}"
        return f"to add it to the group: akshi-node devices add {self.name_of(key)} --paired"
