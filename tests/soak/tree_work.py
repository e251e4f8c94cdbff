"""Write on every site of the tree, erase at its top, and remove its stolen tills."""

import contextlib
import json
import time
from collections.abc import Iterator

from akshi_mesh.client import Add, Include, Records
from testnet.processes import NodeProcess
from tests.soak.mesh import DEVICES, run_when_up, wait_until
from tests.soak.orders import client_of
from tests.soak.record import TOP, Transfer, now_ms
from tests.soak.tree import SHELVES, transfer_key
from tests.soak.work import ERASURES_MAX, NODE_DOWN, User

SHELF_COUNT = 20
LOAN_SHARE = 0.05  # A loan is a record with one transfer, which the top may erase.
THEFT_SHARE = 0.1  # how much of the run a thief has before the owner looks


class TreeUser(User):
    def transfer(self, node: NodeProcess) -> None:
        for number in self._turns(4):
            with contextlib.suppress(*NODE_DOWN), client_of(node) as client:
                self._transfer(client.records(SHELVES), node, number)

    def _transfer(
        self, shelves: Records, node: NodeProcess, number: int, *, is_forged: bool = False
    ) -> str:
        key = f"transfer-{node.name}-{number}."
        is_loan = node.name in DEVICES and self._random.random() < LOAN_SHARE
        shelf = f"loan-{node.name}-{number}" if is_loan else self._any_shelf()
        amount = self._random.choice([-1, 1]) * self._random.randint(1, 50)
        transfer = self._record.transfers[key] = Transfer(node.name, shelf, amount, is_forged)
        change = {"qty": Add(amount), "movements": Include(key)}
        shelves.update(shelf, change, by=key, force=True)  # A thief may have deleted the shelf.
        transfer.confirmed_ms = now_ms()
        return key

    def _any_shelf(self) -> str:
        return f"shelf{self._random.randrange(SHELF_COUNT)}"

    def erase_loans(self) -> None:
        top = self._mesh.top
        for _ in self._turns(20):
            loans = []
            with contextlib.suppress(*NODE_DOWN), client_of(top) as client:
                loans = [shelf.id for shelf in client.records(SHELVES).list() if "loan" in shelf.id]
            if loans and len(self._record.erased_shelves) < ERASURES_MAX:
                loan = self._random.choice(loans)
                run_when_up(top, "records", "erase", SHELVES, loan, "--yes")
                self._record.erased_shelves.add(loan)
                self._record.note("erasure in the tree", loan)

    def lose_till(self, till: NodeProcess, remover: NodeProcess, at: float, run_s: float) -> None:
        """Use a till until it is stolen at the share `at` of the run, and then remove it."""
        stolen_s = time.monotonic() + at * run_s
        turns = self._turns(2)
        with client_of(till) as client:
            shelves = client.records(SHELVES)
            for number in turns:
                last_honest = self._transfer(shelves, till, number)
                if time.monotonic() >= stolen_s:
                    break
            else:
                return
            self._record.note("theft", f"{till.name}, after {last_honest}")
            # The first forgery follows at once, so it often travels with the last honest entry.
            first_forged = self._transfer(shelves, till, next(turns, -1), is_forged=True)
            self._forge(shelves, till, turns, until_s=stolen_s + THEFT_SHARE * run_s)
            self._remove(till, remover, last_honest, first_forged)
            self._forge(shelves, till, turns, until_s=stolen_s + 3 * THEFT_SHARE * run_s)

    def _forge(
        self, shelves: Records, till: NodeProcess, turns: Iterator[int], until_s: float
    ) -> None:
        for number in turns:
            self._transfer(shelves, till, number, is_forged=True)
            shown = shelves.get(self._any_shelf())
            if shown and number % 4 == 0:
                shelves.update(shown.id, {"qty": 0}, force=True)
            elif shown and number % 4 == 1:
                shelves.delete(shown.id)
            if time.monotonic() >= until_s:
                return

    def _remove(
        self, till: NodeProcess, remover: NodeProcess, last_honest: str, first_forged: str
    ) -> None:
        shelf = self._record.transfers[first_forged].shelf

        def counts_on(node: NodeProcess) -> bool:
            with contextlib.suppress(*NODE_DOWN), client_of(node) as client:
                return first_forged in map(transfer_key, client.records(SHELVES).history(shelf))
            return False

        def has_spread() -> bool:
            devices = (self._mesh.nodes[name] for name in DEVICES)
            return counts_on(self._mesh.top) and any(map(counts_on, devices))

        wait_until(has_spread, f"{first_forged} to spread")
        self._record.forgeries_seen.add(first_forged)
        who = f"hub/{till.name}" if remover.name == TOP else till.name
        arrivals = ("--author", who, "--by-arrival", "--all", "--json")
        listed = run_when_up(remover, "journal", "read", SHELVES, *arrivals).stdout.splitlines()
        [entry_id] = (json.loads(line)["entry"]["id"] for line in listed if last_honest in line)
        run_when_up(remover, "trust", "remove", who, "--undo-after", entry_id, "--yes")
        self._record.note(f"removal with --undo-after on {remover.name}", who)
