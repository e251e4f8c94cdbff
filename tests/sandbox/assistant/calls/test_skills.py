"""Only the owner's tasks read skills, and only those that are pinned for the agent."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.assistant.calls.skills import (
    PARSE_MS_PER_MIB,
    TARGET_CHARS_MAX,
    StoredSkill,
    descriptions,
)
from sandbox.capabilities.base import THREAD_MS
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.rules.skill_pins import SkillPin
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    NOT_OWNER,
    OWNER,
    context_of,
    request_to,
    result_of,
)

PIN = SkillPin("tax", "a" * 64)
SKILLED = replace(ASSISTANT, pinned_skills=(PIN,))
SKILL = StoredSkill("Files taxes", {"SKILL.md": "Add it up.", "forms/a.txt": "A"})


def store(*, known=None, loaded=SKILL):
    return Mock(known_description=lambda _pin: known, load=Mock(side_effect=[loaded]))


def owners(skills):
    return context_of(SKILLED, permissions=OWNER, skills=skills)


async def test_owner_reads_a_file_of_a_pinned_skill():
    skills = store()
    read = await result_of(request_to("skill", "tax/forms/a.txt"), owners(skills))
    assert read == {"text": "A", "files": ["SKILL.md", "forms/a.txt"]}
    skills.load.assert_called_once_with(PIN)


@pytest.mark.parametrize("text", ["law/SKILL.md", "tax/missing.md", "tax"])
async def test_unknown_skill_or_file_is_refused(text):
    with pytest.raises(ActFailed) as failure:
        await result_of(request_to("skill", text), owners(store()))
    assert failure.value.fault.code is FaultCode.INVALID


@pytest.mark.parametrize(
    ("permissions", "has_store"), [(NOT_OWNER, True), (None, True), (OWNER, False)]
)
async def test_skills_need_the_owner_and_a_store(permissions, has_store):
    context = context_of(SKILLED, permissions=permissions, skills=store() if has_store else None)
    assert await descriptions(context) == {}
    with pytest.raises(ActFailed) as failure:
        await result_of(request_to("skill", "tax/SKILL.md"), context)
    assert failure.value.fault.code is FaultCode.INVALID


@pytest.mark.parametrize(("known", "expected"), [(None, "Files taxes"), ("Known", "Known")])
async def test_skill_is_loaded_only_if_its_description_is_unknown(known, expected):
    assert await descriptions(owners(store(known=known))) == {"tax": expected}


async def test_damaged_skill_stays_listed_with_the_reason():
    skills = store(loaded=ActFailed(FaultCode.UNAVAILABLE, "its copy is damaged"))
    assert await descriptions(owners(skills)) == {"tax": "Unavailable: its copy is damaged."}


async def test_cancellation_while_loading_is_not_taken_for_damage():
    with pytest.raises(ActFailed):
        await descriptions(owners(store(loaded=ActFailed(FaultCode.CANCELLED, "canceled"))))


async def test_loading_is_charged_by_size():
    context = owners(store(loaded=StoredSkill("Large", {"SKILL.md": "a" * (1 << 20)})))
    await descriptions(context)
    context.charge.assert_called_once_with(THREAD_MS + PARSE_MS_PER_MIB)


def test_audited_target_is_truncated():
    assert request_to("skill", "a" * 1_000).call.target == "a" * TARGET_CHARS_MAX


def test_pin_is_parsed_from_its_text():
    assert str(PIN) == f"tax@sha256:{'a' * 64}"
    assert SkillPin.parse(str(PIN)) == PIN


@pytest.mark.parametrize("text", ["tax", "tax@sha256:abc", f"../tax@sha256:{'a' * 64}"])
def test_pin_needs_a_plain_name_and_a_whole_hash(text):
    with pytest.raises(MalformedInput):
        SkillPin.parse(text)
