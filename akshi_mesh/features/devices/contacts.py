"""Publish this node's addresses to its group, and dial the other members at theirs.

An address is only a suggestion: whoever answers there must still prove the member's key.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import Final

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.devices.state import GroupState
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import MalformedAddress
from identity.device_records import PATHS_MAX, TIME_MS_MAX, DeviceContact, SignedStatement

SOURCE: Final = "devices"  # the source label in the address book


@dataclass(eq=False, repr=False)
class GroupContacts:
    """Shares this node's addresses with the owner's other devices, and keeps track of theirs."""

    state: GroupState
    node: NodeContext
    _suggested: dict[bytes, tuple[Address, ...]] = field(default_factory=dict)
    _shares_machine: bool = False  # with another member

    def publish(self) -> None:
        """Sign a record that tells the owner's other devices how to reach this node.

        A new record is only signed if this node's addresses or brokers have changed, or the owner
        has signed a new list of devices.
        """
        node = self.node
        group = self.state.group
        if group is None:
            return
        addresses = dict.fromkeys((*self.state.addresses, *map(str, node.reached_at())))
        brokers = tuple(map(str, node.config.mesh.brokers))
        last = group.contact(node.me)
        contact = DeviceContact(
            node.me,
            last.sequence if last else 0,
            group.epoch,
            tuple(addresses)[:PATHS_MAX],
            brokers[:PATHS_MAX],
        )
        if contact != last:
            sequence = min(max(contact.sequence + 1, node.trust.now_ms()), TIME_MS_MAX)
            group.add(SignedStatement.sign(replace(contact, sequence=sequence), group.id, node.key))

    def suggest(self) -> None:
        """Add the addresses of the owner's other devices to the node's address book.

        Addresses of devices that are no longer in the group are removed.
        """
        members = self.state.members()
        self._shares_machine = self._shares_machine or any(
            is_on_this_machine(self.node, key) for key in members
        )
        own = self.node.reached_at()
        current = {}
        for key in members.keys() - {self.node.me}:
            if self.state.group and (contact := self.state.group.contact(key)):
                usable = dialable(
                    contact, hostnames=members[key].is_full, loopback=self._shares_machine
                )
                current[key] = tuple(address for address in usable if address not in own)
        for key in current.keys() | self._suggested.keys():
            addresses = current.get(key, ())
            if addresses != self._suggested.get(key):
                # No per-address pause: a stolen device could claim the server's address and use up
                # its dials, which would keep a removal from arriving.
                self.node.addresses.suggest(key, *addresses, source=SOURCE)
        self._suggested = current


def is_on_this_machine(node: NodeContext, key: bytes) -> bool:
    entry = node.trust.store.get(key)
    if entry and entry.address and Address.parse(entry.address).is_local:
        return True
    return node.links.host_of(key) in ("127.0.0.1", "::1")


def dialable(contact: DeviceContact, *, hostnames: bool, loopback: bool) -> Iterator[Address]:
    """Yield the addresses in another device's `contact` record that are safe to connect to.

    Link-local, multicast, unspecified and reserved IP addresses are skipped. Host names are only
    included if `hostnames` is true, and loopback addresses only if `loopback` is true.
    """
    for text in contact.addresses:
        with suppress(MalformedAddress):
            address = Address.parse(text)
            if _is_safe(address, hostnames=hostnames, loopback=loopback):
                yield address


def _is_safe(address: Address, *, hostnames: bool, loopback: bool) -> bool:
    try:
        ip = ip_address(address.host)
    except ValueError:
        return hostnames and (loopback or not address.is_local)
    ip = getattr(ip, "ipv4_mapped", None) or ip
    if ip.is_loopback:
        return loopback
    return not (ip.is_link_local or ip.is_multicast or ip.is_unspecified or ip.is_reserved)
