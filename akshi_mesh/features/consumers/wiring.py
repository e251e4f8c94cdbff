"""Connect consumers to a node and its schedule service."""

from functools import partial

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.consumers.additions import EarlierAdditions
from akshi_mesh.features.consumers.erasing import catch_up, note_erasure
from akshi_mesh.features.consumers.outcomes import BatchOutcomes
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.features.consumers.reports import ConsumerReports
from akshi_mesh.features.consumers.runner import ConsumerRunner
from akshi_mesh.features.consumers.set_aside import SetAsideEntries
from akshi_mesh.features.consumers.sizing import Supply
from akshi_mesh.features.schedule.service import ScheduleService
from sandbox.call_report import MONEY
from sandbox.rules.budget import DAY_MS, Account, room


def add_consumers(node: NodeContext, schedule: ScheduleService) -> None:
    runner = ConsumerRunner(
        schedule.listing.configured,
        ConsumerReports(schedule.listing),
        BatchOutcomes(node.mesh.journals.consumers, partial(_supplies_of, node)),
        wait_changed=node.router.wait_changed,
        fetch=lambda journal: node.journal.fetch_from_keepers(journal),
        fetch_file=lambda row: node.files.fetch(row),
        code_of=lambda agent: node.agent_host.code_of(agent),
        exists=schedule.stored.is_taken,
        recover_additions=EarlierAdditions(node).recover,
    )
    schedule.consumers = runner
    schedule.reports = runner.reports
    schedule.aside = SetAsideEntries(node.mesh, node.name_of, runner.wake)
    node.ports.consumers = ConsumerAdapter(
        node.mesh.journals, runner.outcomes, lambda: node.journal.redaction_for_others()
    )
    # A change of trust can reveal entries that a fork hid, or name a journal's keepers.
    node.trust.listen(lambda _before, _after: runner.wake())
    node.hooks.on_journal_removed.append(partial(note_erasure, node))
    node.runs += partial(catch_up, node), runner.run


def _supplies_of(node: NodeContext, agent: str) -> dict[str, Supply]:
    if (spec := node.agents.get(agent)) is None:
        return {}
    calls_left = node.agent_host.calls_left(agent)
    supplies = {
        capability.value: Supply(calls_left.get(capability, rate.count), rate.count, rate.per_s)
        for capability, rate in spec.rates.items()
    }
    if spec.spend is not None and node.ports.spend is not None:
        account = node.ports.spend.account(agent, ())
        currency = spec.spend.daily.currency
        left = room(spec.spend, account, currency).today
        daily = room(spec.spend, Account(node_cap=account.node_cap), currency).today
        supplies[MONEY] = Supply(max(0, left), daily, DAY_MS / 1_000)
    return supplies
