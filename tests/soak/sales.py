"""The agent that waits for a decision, and the checks of its sales.

The seller follows examples/orders: a step, a decision, and another step. Each step inserts a
row into PostgreSQL, which no restore can undo.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from tests.postgres import PostgresServer
from tests.soak.record import DATABASE, Outage, Record, Sale

# The pause lets a kill hit a step whose row is already committed.
SELLER_CODE = """
import os

import akshi
import psycopg

def insert(key: str, step: str, note: str) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        row = [key, "{node}", step, note]
        connection.execute("INSERT INTO steps VALUES (%s, %s, %s, %s)", row)
        connection.execute("SELECT pg_sleep(random())")

def answer(task):
    akshi.step(insert, task.text, "check", "")
    approval = akshi.approval(task.text)
    akshi.step(insert, task.text, "book", approval.note)
    return "booked " + approval.note
"""
TABLE = """
CREATE TABLE steps (
    key text, node text, step text, note text,
    at_ms bigint DEFAULT 1000 * extract(epoch FROM clock_timestamp())
);
GRANT INSERT ON steps TO clerk;
"""
ENDED_BY_RESTORE = "sales with an unknown outcome, being sent before their seller was restored"
INTERRUPTED_SALES = "sales that failed during a step, in an outage of their seller or PostgreSQL"
FORGOTTEN_SALES = "sales that their sender's copy is too old to list"


@dataclass(frozen=True, slots=True)
class StepRow:
    node: str
    step: str
    note: str
    at_ms: int


def note_for(key: str) -> str:
    """Return the note of a sale's decision, by which a mix-up of two decisions would show."""
    return f"note-{key}."


def step_rows(server: PostgresServer) -> dict[str, list[StepRow]]:
    rows = defaultdict(list)
    for line in server.sql("SELECT * FROM steps ORDER BY at_ms").splitlines():
        key, node, step, note, at_ms = line.split("|")
        rows[key].append(StepRow(node, step, note, int(at_ms)))
    return rows


class SaleChecks:
    """Judges each sale by its rows and its task. The checks fill in `allowed`."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self.allowed = dict.fromkeys((ENDED_BY_RESTORE, INTERRUPTED_SALES, FORGOTTEN_SALES), 0)

    def problems(
        self, key: str, rows: list[StepRow], sent: list[dict], received: list[dict]
    ) -> Iterator[str]:
        sale = self._record.sales[key]
        yield from self._row_problems(key, sale, rows)
        if len(sale.decisions) > 1:
            yield f"{key} asked for {len(sale.decisions)} decisions"
        if len(sent) > 1 or len(received) > 1:
            yield f"{key} is listed more than once"
        for task in sent or received:
            if not self._is_right(key, sale, [row.step for row in rows], task):
                yield f"{key} ended as {task.get('outcome')} ({task['why']}), with {rows}: {sale}"
        if sale.confirmed_ms and not sent:
            if any(lost.covers(sale.node, sale.confirmed_ms) for lost in self._record.restores):
                self.allowed[FORGOTTEN_SALES] += 1
            else:
                yield f"{key} is lost"

    def _row_problems(self, key: str, sale: Sale, rows: list[StepRow]) -> Iterator[str]:
        for step, count in Counter(row.step for row in rows).items():
            if count > 1:
                yield f"the step {step} of {key} ran {count} times"
        restores = self._restores_after(sale)
        stored_ms = sale.confirmed_ms or math.inf
        for row in rows:
            if any(stored_ms <= lost.began_ms and lost.ended_ms <= row.at_ms for lost in restores):
                yield f"the step {row.step} of {key} ran after a restore"
            is_approved = sale.is_approved and 0 < sale.answered_ms <= row.at_ms
            if row.step == "book" and not (is_approved and row.note == note_for(key)):
                yield f"{key} was booked without its approval: {row}"

    def _is_right(self, key: str, sale: Sale, steps: list[str], task: dict) -> bool:
        outcome = task.get("outcome")
        if outcome == "completed":
            return steps == ["check", "book"] and task["text"] == f"booked {note_for(key)}"
        if outcome == "rejected":
            has_note = note_for(key) in task["why"] + task["text"]
            return steps == ["check"] and not sale.is_approved and has_note
        ended_ms = task["updated_ms"]
        is_restored = any(restore.began_ms <= ended_ms for restore in self._restores_after(sale))
        if outcome == "unknown" and is_restored:
            self.allowed[ENDED_BY_RESTORE] += 1
            return True
        if sale.asked_ms and not (sale.is_approved and sale.answered_ms):
            return False  # No step was running, and a waiting decision survives any outage.
        if outcome == "unknown":
            causes = {sale.seller, DATABASE}
        elif outcome == "failed" and "book" not in steps:
            causes = {DATABASE}
        else:
            return False
        began_ms = sale.answered_ms or sale.sent_ms
        is_interrupted = any(
            outage.name in causes and outage.overlaps(began_ms, ended_ms)
            for outage in self._record.outages
        )
        self.allowed[INTERRUPTED_SALES] += is_interrupted
        return is_interrupted

    def _restores_after(self, sale: Sale) -> list[Outage]:
        """Return the restores of the seller that ended after the sale was sent."""
        return [
            outage
            for outage in self._record.outages
            if outage.is_restore and outage.name == sale.seller and sale.sent_ms <= outage.ended_ms
        ]
