"""Create, edit, delete and erase orders, and attach files, through the public client."""

import contextlib
import hashlib
import itertools
from collections.abc import Callable
from functools import partial

from akshi_mesh.client import File, Record, RecordConflict, Records
from testnet.processes import NodeProcess
from tests.soak.mesh import wait_until
from tests.soak.orders import ORDERS, client_of, fields_of, keys_in
from tests.soak.record import Edit, deletion_key, now_ms
from tests.soak.work import ERASURES_MAX, NODE_DOWN, User

RECENT_ORDERS = 5  # few, so that edits meet each other, deletes and erasures
FILE_BYTES_MAX = 3_000_000  # several chunks


class OrderUser(User):
    def edit_orders(self, node: NodeProcess) -> None:
        for number in self._turns(3):
            with contextlib.suppress(*NODE_DOWN), client_of(node) as client:
                self._edit(node.name, client.records(ORDERS), f"edit{node.name}{number}")

    def _pick(self, orders: Records) -> Record | None:
        """Return an order that this node shows, usually a recent one."""
        known = self._record.orders
        if self._random.random() < 0.8:
            known = known[-RECENT_ORDERS:]
        shown = map(orders.get, self._random.sample(known, min(len(known), RECENT_ORDERS)))
        return next(filter(None, shown), None)

    def _edit(self, name: str, orders: Records, key: str) -> None:
        weights = {"create": 3, "delete": 1, name: 6, "status": 10, "photo": 5}
        [action] = self._random.choices(list(weights), list(weights.values()))
        shown = None if action == "create" else self._pick(orders)
        if shown is None:
            edit = Edit(name, f"order-{key}", "status", [])
            self._record.orders.append(edit.order)
            self._write(key, edit, partial(orders.update, edit.order, {"status": key}, version=""))
        elif action == "delete":
            edit = Edit(name, shown.id, None, keys_in(shown.id, orders.history(shown.id)))
            delete = partial(orders.delete, shown.id, version=shown.version)
            self._write(deletion_key(shown.id), edit, delete)
        else:
            edit = Edit(name, shown.id, action, fields_of(shown).get(action, []))
            fields = {action: self._file(key, edit) if action == "photo" else key}
            self._write(key, edit, partial(orders.update, shown.id, fields, version=shown.version))

    def _file(self, key: str, edit: Edit) -> File:
        size_bytes = round(FILE_BYTES_MAX ** self._random.random())
        content = f"{key} ".encode() + self._random.randbytes(size_bytes)
        edit.sha256 = hashlib.sha256(content).hexdigest()
        return File(content, name=key)

    def _write(self, key: str, edit: Edit, call: Callable[[], object]) -> None:
        if self._record.edits.setdefault(key, edit) is not edit:
            return  # Two deletes of one order could not be told apart.
        try:
            call()
            edit.confirmed_ms = now_ms()
        except RecordConflict as conflict:
            edit.is_refused = True
            self._record.note(f"edit refused as {conflict.reason}", key)
        finally:
            edit.ended_ms = now_ms()

    def erase_orders(self, node: NodeProcess) -> None:
        def is_erased(order_id: str) -> bool:
            with contextlib.suppress(*NODE_DOWN), client_of(node) as client:
                client.records(ORDERS).erase(order_id)
                return True
            return False

        for _ in itertools.islice(self._turns(90), ERASURES_MAX):
            with self._mesh.restore_lock, contextlib.suppress(*NODE_DOWN):
                with client_of(node) as client:
                    shown = self._pick(client.records(ORDERS))
                if shown is not None:
                    wait_until(partial(is_erased, shown.id), f"the erasure of {shown.id}")
                    self._record.erased_orders.add(shown.id)
                    self._record.note("order erasure", f"{shown.id} on {node.name}")
