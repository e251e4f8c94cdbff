"""Send sales to the sellers, and answer their decisions as each node's operator."""

import contextlib
import re

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from testnet.processes import NodeProcess
from tests.soak.mesh import Mesh
from tests.soak.record import SELLER, Sale, now_ms
from tests.soak.sales import note_for
from tests.soak.work import NODE_DOWN, User

# Most decisions wait through a fault or two. The longest wait through a restore, or the whole run.
WAITS_S = (0, 10, 30, 60, 120, 1_800)
APPROVED_SHARE = 0.7
SALE_KEY = re.compile(rf"{SELLER}[a-z]+\d+")


class SaleUser(User):
    def send_sales(self, node: NodeProcess) -> None:
        others = [name for name in self._mesh.nodes if name != node.name]
        for number in self._turns(12):
            key = f"{SELLER}{node.name}{number}"
            sale = self._record.sales[key] = Sale(
                node.name,
                seller=self._random.choice(others),
                is_approved=self._random.random() < APPROVED_SHARE,
                wait_s=self._random.choice(WAITS_S),
            )
            with contextlib.suppress(*NODE_DOWN):
                node.client.call(tasks.send, f"{sale.seller}/{SELLER}", key)
                sale.confirmed_ms = now_ms()

    def decide_sales(self, node: NodeProcess) -> None:
        for _ in self._turns(3):
            with contextlib.suppress(*NODE_DOWN):
                answer_decisions(self._mesh, node, only_due=True)


def answer_decisions(mesh: Mesh, node: NodeProcess, *, only_due: bool) -> None:
    record = mesh.record
    for request in node.client.call(approvals.list_, agent=SELLER):
        if request["node"] != node.did:
            continue  # A device also lists the requests of the other devices.
        [key] = SALE_KEY.findall(request["request"])
        sale = record.sales[key]
        sale.decisions.add(request["id"])
        sale.asked_ms = sale.asked_ms or now_ms()
        if sale.decided_ms and not record.is_restored(node.name, since_ms=sale.answered_ms):
            record.problems.append(f"the answered decision of {key} is pending again")
        if only_due and now_ms() < sale.asked_ms + 1_000 * sale.wait_s:
            continue
        sale.answered_ms = sale.answered_ms or now_ms()
        [answered] = node.client.call(
            approvals.answer,
            [request["id"]],
            hashes=[bytes.fromhex(request["hash"])],
            decision="approve" if sale.is_approved else "deny",
            note=note_for(key),
        )
        if answered["ok"]:
            sale.decided_ms = now_ms()
        elif not record.is_restored(node.name, since_ms=sale.sent_ms):
            record.problems.append(f"the answer to {key} was refused: {answered['why']}")
