"""Read a node's records and files. The soak's records are called orders."""

import contextlib
import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.client import Client, File, FileNotAvailable, Record, RecordPatch, connect
from testnet.processes import NodeProcess
from tests.soak.record import deletion_key, key_of

ORDERS = "orders"


@dataclass(frozen=True, slots=True)
class OrderView:
    """The keys of an order's stored edits, and of each field's values unless it is hidden."""

    history: list[str]
    fields: dict[str, list[str]] | None


def client_of(node: NodeProcess) -> contextlib.AbstractContextManager[Client]:
    return connect(home=node.home.path, patience_s=0)


def _key(value: str | File) -> str:
    return value if isinstance(value, str) else value.name


def fields_of(order: Record) -> dict[str, list[str]]:
    """Return the keys of each field's current values, with the winner first."""
    return {
        name: [_key(value), *(_key(rival.value) for rival in order.conflicts.get(name, [])[1:])]
        for name, value in order.value.items()
    }


def keys_in(order_id: str, patches: list[RecordPatch]) -> list[str]:
    keys = []
    for patch in patches:
        keys += [deletion_key(order_id)] if patch.is_delete else map(_key, patch.values.values())
    return sorted(keys)


def orders_of(node: NodeProcess) -> dict[str, OrderView]:
    with client_of(node) as client:
        orders = client.records(ORDERS)
        return {
            change.id: OrderView(
                keys_in(change.id, orders.history(change.id)),
                change.record and fields_of(change.record),
            )
            for change in list(orders.watch(wait=False))
        }


def read_files(node: NodeProcess, order_ids: Iterable[str]) -> dict[str, str]:
    """Return the SHA-256 of each file that the node can serve, including replaced ones."""
    hashes = {}
    with client_of(node) as client:
        for order_id in order_ids:
            patches = client.records(ORDERS).history(order_id)
            for file in (patch.values["photo"] for patch in patches if patch.is_file):
                with contextlib.suppress(FileNotAvailable), client.open(file, wait_s=0) as opened:
                    hashes[file.name] = hashlib.sha256(opened.read()).hexdigest()
    return hashes


def files_in(home: Path, *, incoming: bool = False) -> set[str]:
    """Return the keys of the files on a node's disk. Each file's content starts with its key."""
    keys = set()
    for path in (home / "entry-files").glob("**/*" if incoming else "*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            keys.add(key_of(file.read(64).decode("latin-1")))
    return keys
