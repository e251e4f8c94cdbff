"""Thousands of machines are polled in batches, and those with problems are listed first."""

import trio

from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.features.directory.operations import AgentHealth, ListedAgent, Machine
from akshi_mesh.features.directory.survey import (
    AT_ONCE,
    POLLING_S,
    WAIT_S,
    MachineSurvey,
    ask_all,
)

MEMBER_LIST = [
    Member(number.to_bytes(32), f"m{number:04}", frozenset({"gpu" if number % 100 else "ci"}))
    for number in range(3_000)
]


class Fleet:
    """m2900 has a stopped agent, and m0007 is absent."""

    def __init__(self):
        self.asked, self.open, self.most = 0, 0, 0

    async def ask(self, member):
        self.asked, self.open = self.asked + 1, self.open + 1
        self.most = max(self.most, self.open)
        await trio.sleep(8 if member.name == "m0007" else 0.05)
        self.open -= 1
        if member.name == "m0007":
            return Machine("", member.name, (), "absent")
        health = AgentHealth("stopped" if member.name == "m2900" else "ready", "1", 0, 0)
        return Machine("", member.name, (), "linked", (ListedAgent("x/a", "", (), health),))


async def poll(survey, **wanted):
    return await survey.poll(
        MEMBER_LIST, **{"tag": "", "text": "", "offset": 0, "limit": 3, **wanted}
    )


async def test_survey_returns_quickly_and_lists_problems_first(nursery, autojump_clock):
    fleet = Fleet()
    survey = MachineSurvey(fleet.ask)
    await nursery.start(survey.run)
    found = await poll(survey)
    assert (trio.current_time(), found.total, found.unasked > 2_000) == (WAIT_S, 3_000, True)
    while found.unasked:
        await trio.sleep(6)
        found = await poll(survey)
    assert [machine.name for machine in found.machines] == ["m2900", "m0007", "m0000"]
    assert (found.wrong, fleet.asked, fleet.most) == (2, 3_000, AT_ONCE)
    assert found.tags == {"gpu": 2_970, "ci": 30}
    tagged = await poll(survey, tag="ci", text="M2", offset=9)
    assert (tagged.total, [machine.name for machine in tagged.machines]) == (10, ["m2800"])


async def test_survey_stops_polling_when_unused(nursery, autojump_clock):
    fleet = Fleet()
    survey = MachineSurvey(fleet.ask)
    await nursery.start(survey.run)
    await poll(survey)
    await trio.sleep(POLLING_S)
    asked = fleet.asked
    await trio.sleep(600)
    assert fleet.asked == asked < len(MEMBER_LIST)


async def test_ask_all_marks_machines_it_had_no_time_for(autojump_clock):
    fleet = Fleet()
    found = await ask_all(MEMBER_LIST[:500], fleet.ask, within_s=0.22)
    assert [machine.name for machine in found] == [machine.name for machine in MEMBER_LIST[:500]]
    assert (found[0].state, found[7].state, found[-1].state) == ("linked", "unasked", "unasked")
    assert fleet.most == AT_ONCE
