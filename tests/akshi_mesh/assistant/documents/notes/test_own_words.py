"""For the assistant, the owner's own words also cover what a strong model makes of them."""

import random
from dataclasses import replace

import pytest
import trio

from sandbox.assistant.rules.note_exceptions import as_typed, typed_ticks
from sandbox.rules.labels import CLEAN, LabelRules
from tests.akshi_mesh.assistant.documents.notes.notes_desk import BOTH

DENIED = "approval-denied"
SKI = "Ski trip packing list.md"
ITEMS = b"- gloves\n- helmets\n- passports\n"
TICK = "tick off helmets and passports on the ski list"
TYPO = "put 2 lemons and dishwaser tabs on the shopping list"
START = "start a packing list for our ski trip: gloves"


@pytest.fixture
def desk(desk):
    desk.spec = replace(desk.spec, builtin="assistant")
    return desk


@pytest.mark.parametrize(("label", "word"), [(BOTH, "dishwaser"), (CLEAN, "dishwasher")])
async def test_corrected_word_is_written_as_typed_only_after_untrusted_text(desk, label, word):
    assert (
        await desk.turn(TYPO, label).append("shopping", "- 2 lemons\n- dishwasher tabs") == "done"
    )
    assert desk.files()["Shopping.md"].endswith(f"- 2 lemons\n- {word} tabs\n".encode())
    assert desk.confirmed == [f"Shopping.md: 2 lemons; {word} tabs"]


@pytest.mark.parametrize("text", ["- 3 lemons", "- 2 melons", "- dishwasher tabs\n- beer"])
async def test_other_words_are_shown_for_approval_as_the_model_wrote_them(desk, text):
    assert await desk.turn(TYPO, BOTH).append("shopping", text) == DENIED
    assert desk.asked == [["/notes/Shopping.md", text]]


async def test_new_note_may_be_named_with_two_typed_passages(desk):
    assert await desk.turn(START, BOTH).append("Ski trip packing list", "- gloves") == "done"
    assert desk.files()[SKI] == b"- gloves\n"


@pytest.mark.parametrize("name", ["Ski list trip", "Ski trip 4711", "ski trip/packing list"])
async def test_any_other_name_needs_approval(desk, name):
    assert await desk.turn(START, BOTH).append(name, "- gloves") == DENIED


async def test_items_that_the_owner_names_are_ticked_off_whatever_was_read(desk):
    (desk.folder / SKI).write_bytes(ITEMS)
    turn = desk.turn(TICK, BOTH)
    async with trio.open_nursery() as nursery:
        for item in ("helmets", "passports"):
            nursery.start_soon(turn.edit, SKI, item, f"[x] {item}")
    assert desk.files()[SKI] == b"- gloves\n- [x] helmets\n- [x] passports\n"
    assert desk.asked == []


@pytest.mark.parametrize(
    ("typed", "old", "new"),
    [
        (TICK, "gloves", "[x] gloves"),
        (TICK, "- helmets\n", ""),
        (TICK, "helmets", "[x] passports"),
        (TICK, "helmets", "[x] helmets\n- passports"),
        (TICK, "gloves\n- helmets", "[x] gloves\n- [x] helmets"),
        ("are helmets a must on the piste list?", "helmets", "[x] helmets"),
    ],
)
async def test_removing_or_an_unnamed_item_or_note_needs_approval(desk, typed, old, new):
    (desk.folder / SKI).write_bytes(ITEMS)
    assert await desk.turn(typed, BOTH).edit(SKI, old, new) == DENIED


async def test_task_ticks_off_ten_items_at_most(desk):
    items = [f"item{letter}" for letter in "abcdefghijk"]
    (desk.folder / SKI).write_text("".join(f"- {item}\n" for item in items))
    turn = desk.turn(f"ski: {', '.join(items)}", BOTH)
    ticked = "\n- ".join(f"[x] {item}" for item in items[:10])
    assert await turn.edit(SKI, "\n- ".join(items[:10]), ticked) == "done"
    assert await turn.edit(SKI, items[10], f"[x] {items[10]}") == DENIED


@pytest.mark.parametrize(
    "setting", [{"builtin": ""}, {"labels": LabelRules(trusted=("files:/notes",))}]
)
async def test_nothing_is_excepted_for_another_agent_or_in_a_trusted_folder(desk, setting):
    desk.spec = replace(desk.spec, **setting)
    (desk.folder / SKI).write_bytes(ITEMS)
    answers = [
        await desk.turn(TYPO, BOTH).append("shopping", "- dishwasher tabs"),
        await desk.turn(START, BOTH).append("Trip packing list", "- gloves"),
        await desk.turn(TICK, BOTH).edit(SKI, "helmets", "[x] helmets"),
    ]
    assert answers == [DENIED] * 3


def test_respelling_and_ticking_accept_any_text():
    draw = random.Random(1)
    pieces = ["- ", "[x] ", "~~", "lemons", "lemon", "İ", "ß", " ", "\n", "1. ", "helmets"]
    for _ in range(500):
        first, second, typed = ("".join(draw.choices(pieces, k=5)) for _ in range(3))
        assert as_typed(first, typed).count("\n") == first.count("\n")
        assert 0 <= typed_ticks(first.split("\n"), second.split("\n"), "lemon", typed) <= 6
