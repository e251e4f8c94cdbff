"""Connect consumers to a node and its schedule service."""

from functools import partial

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.consumers.erasing import catch_up, note_erasure
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.features.consumers.reports import ConsumerReports
from akshi_mesh.features.consumers.runner import ConsumerRunner
from akshi_mesh.features.schedule.service import ScheduleService


def add_consumers(node: NodeContext, schedule: ScheduleService) -> None:
    runner = ConsumerRunner(
        schedule.listing.configured,
        ConsumerReports(schedule.listing),
        wait_changed=node.router.wait_changed,
        fetch=lambda journal: node.journal.fetch_from_keepers(journal),
        code_of=partial(_code_of, node),
        exists=schedule.stored.is_taken,
    )
    schedule.consumers = runner
    schedule.reports = runner.reports
    node.ports.consumers = ConsumerAdapter(node.mesh.journals)
    # A change of trust can reveal entries that a fork hid, or name a journal's keepers.
    node.trust.listen(lambda _before, _after: runner.wake())
    node.hooks.on_journal_removed.append(partial(note_erasure, node))
    node.runs += partial(catch_up, node), runner.run


def _code_of(node: NodeContext, agent: str) -> str:
    return next((info["wasm_cid"] for info in node.agent_host.infos() if info["name"] == agent), "")
