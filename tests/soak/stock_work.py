"""Change and query the stock through the public client."""

import contextlib

from akshi_mesh.client import Add, Include
from testnet.processes import NodeProcess
from tests.soak.orders import client_of
from tests.soak.record import Movement, now_ms
from tests.soak.stock import PAGE_SIZE, STOCK, as_stock, counter_problems
from tests.soak.work import NODE_DOWN, User

ITEMS = 100
BUSY_ITEMS = 3  # Half of the movements go to these, so that nodes change them concurrently.


class StockUser(User):
    def move_stock(self, node: NodeProcess) -> None:
        for number in self._turns(2):
            key = f"movement{node.name}{number}"
            item_id = f"item{self._random.randrange(self._random.choice([ITEMS, BUSY_ITEMS]))}"
            amount = self._random.choice([-1, 1]) * self._random.randint(1, 50)
            movement = self._record.movements[key] = Movement(node.name, amount)
            change = {"qty": Add(amount), "movements": Include(key)}
            with contextlib.suppress(*NODE_DOWN), client_of(node) as client:
                client.records(STOCK).update(item_id, change)
                movement.confirmed_ms = now_ms()

    def query_stock(self, node: NodeProcess) -> None:
        """Check single pages while the stock changes, which also keeps the indexes in use."""
        for _ in self._turns(4):
            bound = self._random.randint(-100, 100)
            with contextlib.suppress(*NODE_DOWN), client_of(node) as client:
                items = client.records(STOCK)
                page = items.find(("qty", ">=", bound), order_by="qty", limit=PAGE_SIZE)
                problems = list(counter_problems(self._record, as_stock(page)))
                quantities = [item.value["qty"] for item in page]
                if quantities != sorted(quantities) or min(quantities, default=bound) < bound:
                    problems.append(f"a sorted page from {bound} has {quantities}")
                self._record.problems += (f"{problem} on {node.name}" for problem in problems)
                self._record.queries += bool(page)
