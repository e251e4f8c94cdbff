"""With `heading`, `tick` or `remove`, a write follows a note's headings, lists and items."""

import base64
import json
import unicodedata
from dataclasses import replace

import pytest

from sandbox.rules.labels import CLEAN
from tests.akshi_mesh.assistant.documents.notes.notes_desk import BOTH, WEB

DENIED = "approval-denied"
CHANGED = "that passage has changed since"
SETTINGS = '\n\n%% kanban:settings\n```\n{"kanban-plugin":"basic"}\n```\n%%'
BOARD = "---\n\nkanban-plugin: basic\n\n---\n\n## Next\n\n- [ ] a\n"


def write(desk, text, name="Plan.md"):
    note = desk.folder / name
    note.write_bytes(text.encode())
    return note


@pytest.mark.parametrize(
    ("before", "arguments", "after"),
    [
        ("- Tea\n- steak\n", {"old": "tea"}, "- steak\n"),
        ("- Tea\n- steak\n", {"remove": ["tea"]}, "- steak\n"),
        ("- a\n- b\n\t- c\n\n\t  d\n- e", {"old": "- b"}, "- a\n- e"),
        ("- a\n- b\n  - c\n- e\n", {"old": "- a\n- b", "new": "- a"}, "- a\n- e\n"),
        ("- a\n- b\n  id:: 1\n  - c\n#tag\n", {"remove": ["b"]}, "- a\n#tag\n"),
        ("Dairy:\n- milk\nFruit:\n- fig\n", {"remove": ["milk"]}, "Dairy:\nFruit:\n- fig\n"),
        (
            "- [ ] milk\n- [ ] milk powder\n",
            {"old": "- [ ] milk", "new": "- [x] milk"},
            "- [x] milk\n- [ ] milk powder\n",
        ),
        ("* [ ] Milk\n", {"old": "milk", "new": "- [x] milk"}, "* [x] Milk\n"),
        (
            "- Mum\u2019s gift\n",
            {"old": "Mum's gift", "new": "[x] Mum's gift"},
            "- [x] Mum\u2019s gift\n",
        ),
        ("- [ ] Mum\u2019s gift\n", {"tick": ["Mum's gift"]}, "- [x] Mum\u2019s gift\n"),
        (
            "\ufeff- [ ] a  \r\n- [/] [[b]]\n- c\r\n- [ ] d",
            {"tick": ["a", "b", "d"], "remove": ["c"]},
            "\ufeff- [x] a  \r\n- [x] [[b]]\n- [x] d",
        ),
        ("# A\n- x\n# B\n- x\n", {"tick": ["x"], "heading": "b"}, "# A\n- x\n# B\n- [x] x\n"),
        ("- [x] x\n- [ ] x\n", {"tick": ["x"]}, "- [x] x\n- [x] x\n"),
        ("```\n- x\n```\n- x\n", {"remove": ["x"]}, "```\n- x\n```\n"),
        ("- a\n  - b\n", {"old": "- a", "new": "- a\n- c"}, "- a\n  - b\n- c\n"),
        ("x\n\n- a", {"remove": ["a"]}, "x\n\n"),
        ("- Tea\n", {"old": "tea", "new": "steak"}, "- steak\n"),
        ("- MILK\n", {"old": "milk", "new": "silk"}, "- silk\n"),
        ("We meet at ten.\n", {"old": "ten", "new": "noon"}, "We meet at noon.\n"),
        ("明天买牛奶。\n", {"old": "牛奶", "new": "茶"}, "明天买茶。\n"),
    ],
)
async def test_edit_changes_whole_items_and_undo_restores_them(desk, before, arguments, after):
    note = write(desk, before)
    assert await desk.turn().edit("plan", **{"heading": ""} | arguments) == "done"
    assert note.read_bytes() == after.encode()
    await desk.undo()
    assert note.read_bytes() == before.encode()


@pytest.mark.parametrize(
    ("text", "arguments", "why"),
    [
        ("- 6 eggs\n", {"old": "eggs"}, "only a part"),
        ("6 eggs\n", {"old": "eggs"}, "only a part"),
        ("- oat milk\n", {"old": "milk", "new": "[x] milk"}, "only a part"),
        ("- oat milk\n", {"old": "milk"}, "only a part"),
        ("- [ ] milk powder\n", {"old": "- [ ] milk", "new": "- [x] milk"}, "only a part"),
        ("A steak.\n", {"old": "tea", "new": "x"}, "only a part"),
        ("- oat milk\n- tea\n", {"remove": ["tea", "milk"]}, "no list item is called 'milk'"),
        ("# A\n- x\n# B\n- x\n", {"tick": ["x"]}, "give the heading"),
        ("# A\n- x\n# A\n- y\n", {"tick": ["x"], "heading": "A"}, "several headings"),
        ("---\ntags:\n- x\n---\n", {"remove": ["x"]}, "no list item"),
        ("- [x] tea\n", {"tick": ["tea"]}, "nothing to change: "),
        ("- Tea\n", {"old": "tea", "new": "tea"}, "nothing to change: "),
        ("- tea\n", {"old": "tea", "tick": ["tea"]}, "either"),
        ("- tea\n", {"tick": "tea"}, "list of strings"),
        ("- tea\n", {"tick": ["tea"] * 101}, "at most 100"),
        ("- tea\n", {"old": "tea", "heading": 1}, "expected a string"),
        pytest.param("- x\n" * 10_001, {"tick": ["x"]}, "too long", id="long"),
        pytest.param("- " * 50 + "x\n", {"tick": ["x"]}, "too deeply", id="deep"),
    ],
)
async def test_partial_ambiguous_or_idle_edit_is_refused(desk, text, arguments, why):
    note = write(desk, text)
    turn = desk.turn()
    assert await turn.edit("plan", **{"heading": ""} | arguments) == "invalid"
    assert why in turn.why
    assert note.read_text() == text


async def test_confirmation_and_request_show_only_the_ticked_items(desk):
    write(desk, "## Dairy\n" + "".join(f"- [ ] item {number}\n" for number in range(15)))
    desk.approves = True
    assert await desk.turn("", WEB).edit("plan", tick=["item 14", "item 3"]) == "done"
    assert desk.confirmed == ["Plan.md, under Dairy: ticked off 2: item 3; item 14"]
    assert desk.asked == [
        [
            "/notes/Plan.md, under Dairy",
            "- [ ] item 3\n- [ ] item 14",
            "- [x] item 3\n- [x] item 14",
        ]
    ]


async def test_confirmation_tells_removed_items_from_ticked_ones(desk):
    write(desk, "- a\n- b\n  - c\n- d\n")
    await desk.turn().edit("plan", tick=["a"], remove=["b"])
    assert desk.confirmed == ["Plan.md: removed 2: b; c, and ticked off 1: a"]


@pytest.mark.parametrize("text", ["- 牛奶\n- 鸡蛋\n", "- 牛奶\n"])
async def test_note_in_gbk_gets_no_utf8(desk, text):
    note = desk.folder / "Plan.md"
    note.write_bytes(text.encode("gbk"))
    turn = desk.turn()
    assert await turn.append("plan", "面包") == "invalid"
    assert "save it as UTF-8" in turn.why
    assert note.read_bytes() == text.encode("gbk")


@pytest.mark.parametrize(
    ("above", "added", "below", "heading"),
    [
        ("## To do\n- [x] a\n", "- [ ] new\n", "\n## Contacts\n- Ann\n", "todo"),
        ("## 🛒 To do:\n1. a\n", "2. new\n", "## Bought\n- b\n", "## To-do"),
        ("To do\n-----\n- a\n", "- new\n", "\nDone\n----\n- b\n", "To do"),
        ("- a\n", "- new\n", "\n## Bought\n- b\n", ""),
        *(
            ("# List\n- a\n", "- new\n", footer, "")
            for footer in ("\n#home #food\n", "#home\n", "\n[[Home]]", "&nbsp;\n", "\nSee:\n- b\n")
        ),
        (BOARD, "- [ ] new\n", SETTINGS, ""),
        (BOARD + "\n## Done\n\n**Complete**\n", "- [ ] new\n", "\n***\n" + SETTINGS, "Done"),
        (BOARD + "\n## Doing\n", "- [ ] new\n", "\n\n## Done\n" + SETTINGS, "Doing"),
        ("- a\n  id:: 1\n", "- new\n", "", ""),
        ("- a\n  second line\n", "- new\n", "", ""),
        ("title:: x\n\n- a\n  collapsed:: true\n\t- b\n\t\t- c\n\t-\n", "- new\n", "", ""),
        ("## A\ncollapsed:: true\n\t- a\n\t- b\n\t  id:: 1\n", "\t- new\n", "- c\n", "A"),
        ("- ## A\n  id:: 1\n\t- a\n\t\t- b\n", "\t- new\n", "- ## B\n\t- c\n", "A"),
        ("- ## A\n  id:: 1\n", "\t- new\n", "- ## B\n\t- c\n", "A"),
        ("Dairy:\n- milk\n", "- new\n", "Fruit:\n- fig\n", "dairy"),
        ("## Log\nIt rained.\n", "new\n", "\n## Other\n- a\n", "Log"),
        pytest.param("- a\n" * 10_001, "- new\n", "", "", id="too long to parse"),
    ],
)
async def test_item_joins_the_list_of_its_heading(desk, above, added, below, heading):
    note = write(desk, above + below)
    turn = desk.turn()
    assert await turn.append("plan", "new", heading=heading) == "done"
    assert note.read_text() == above + added + below
    assert turn.label == CLEAN


@pytest.mark.parametrize(
    ("before", "text", "heading", "after"),
    [
        (BOARD + SETTINGS, "## Later\n- b", "", f"{BOARD}\n## Later\n- b\n{SETTINGS}"),
        ("# A\n- a\n# B\n", "One.\n\nTwo.", "A", "# A\n- a\n\nOne.\n\nTwo.\n\n# B\n"),
        ("# A\n| a |\n| - |\n\n# B\n", "| b |", "A", "# A\n| a |\n| - |\n| b |\n\n# B\n"),
        ("* a\n\nIt rained.\n", "It snowed.", "", "* a\n\nIt rained.\n\nIt snowed.\n"),
        ("", "- a", "A", "## A\n- a\n"),
        ("- a\n", "## B\n- b", "B", "- a\n\n## B\n- b\n"),
        ("# A\n- a\n# B\n", "# A\n\n- b", "A", "# A\n- a\n- b\n# B\n"),
        ("| a |\n| - |\n\n#tag\n", "| b |", "", "| a |\n| - |\n| b |\n\n#tag\n"),
        ("| a |\n\nNext:\n", "| b |\n| - |", "", "| a |\n\nNext:\n\n| b |\n| - |\n"),
        ("* a\n\n#tag\n", "- b\n  - c", "", "* a\n* b\n  - c\n\n#tag\n"),
    ],
)
async def test_other_text_fits_its_section(desk, before, text, heading, after):
    note = write(desk, before)
    assert await desk.turn().append("plan", text, heading=heading) == "done"
    assert note.read_text() == after


@pytest.mark.parametrize(
    ("text", "heading"),
    [
        ("## To do\n- a\n## Contacts\n- Ann\n", ""),
        ("Dairy:\n- milk\n\nContacts:\n- Ann\n", ""),
        ("## Contacts\n- Ann\n", "Contact"),
        pytest.param("## A\n" + "- a\n" * 10_001, "A", id="too long to parse"),
    ],
)
async def test_unclear_place_is_refused_without_quoting_the_note(desk, text, heading):
    note = write(desk, text)
    turn = desk.turn()
    assert await turn.append("plan", "new", heading=heading) == "invalid"
    assert "Contacts" not in turn.why
    assert note.read_text() == text


async def test_confirmation_names_the_heading_and_a_new_note(desk):
    await desk.turn().append("Trip", "- socks", heading="Clothes")
    await desk.turn().append("trip", "hat", heading="")
    assert desk.files()["Trip.md"] == b"## Clothes\n- socks\n- hat\n"
    assert desk.confirmed == [
        "Trip.md (new note): ## Clothes; socks",
        "Trip.md, under Clothes: - hat",
    ]


@pytest.mark.parametrize(
    ("text", "footer"),
    [
        ("## A\n- a\n", "\n---\nLast shop: 19 Dec\n#shopping #home\n"),
        ("## A\n- a\n", "\n#shopping\n[[Home]]\n"),
        ("## A\nText.\n", "\n#project\n"),
        ("## A\nSee:\n[[Plan]]\n", ""),
        ("## A\nMonday.\n\n---\nTuesday.\n\n---\nWednesday.\n", ""),
        ("## A\n```\n---\nkey: 1\n```\n", ""),
    ],
)
async def test_new_section_goes_above_the_footer(desk, text, footer):
    note = write(desk, text + footer)
    await desk.turn().append("plan", "## B\n- b", heading="")
    assert note.read_text() == f"{text}\n## B\n- b\n{footer}"


async def test_new_section_can_be_undone_after_the_footer_has_changed(desk):
    note = write(desk, "## A\n- a\n\n---\nLast shop: 19 Dec\n")
    await desk.turn().append("plan", "## B\n- b", heading="")
    note.write_text(note.read_text().replace("19 Dec", "30 Dec"))
    await desk.undo()
    assert note.read_text() == "## A\n- a\n\n---\nLast shop: 30 Dec\n"


async def test_confirmation_of_a_long_line_starts_near_the_change(desk):
    row = "| Priya Shah | Electrician | Elm Street 14 | 0171 555 0188 |"
    write(desk, f"{row}\n")
    await desk.turn().edit("plan", "0188", "0199", heading="")
    assert desk.confirmed == ["Plan.md: …| 0171 555 0188 | → …| 0171 555 0199 |"]


async def test_call_without_the_new_arguments_treats_a_note_as_plain_text(desk):
    note = write(desk, "# A\n- 6 eggs\n# B\n- b\n")
    await desk.turn().append("plan", "c")
    await desk.turn().edit("plan", "6", "12")
    assert note.read_text() == "# A\n- 12 eggs\n# B\n- b\n- c\n"


@pytest.mark.parametrize(
    ("typed", "arguments", "answer"),
    [
        ("plan: got tea and jam", {"tick": ["tea", "jam"]}, "done"),
        ("plan: got tea", {"tick": ["tea", "jam"]}, DENIED),
        ("got tea", {"tick": ["tea"]}, DENIED),
        ("plan: got tea", {"remove": ["tea"]}, DENIED),
        ("plan: got tea and jam", {"tick": ["tea"], "remove": ["jam"]}, DENIED),
    ],
)
async def test_named_ticks_have_the_exception_of_any_tick(desk, typed, arguments, answer):
    desk.spec = replace(desk.spec, builtin="assistant")
    write(desk, "- [ ] tea\n- [ ] ham\n- [ ] jam\n")
    assert await desk.turn(typed, BOTH).edit("plan", **arguments) == answer


@pytest.mark.parametrize(
    ("names", "answer"), [(["tea"], "done"), (["tea", "figs"], DENIED), (["fruit"], DENIED)]
)
async def test_only_one_line_of_the_note_that_was_read_is_removed_unasked(desk, names, answer):
    write(desk, "- tea\n- fruit\n  - figs\n")
    turn = desk.turn()
    await turn.read("Plan.md")
    assert await turn.edit("plan", remove=names) == answer


async def test_own_words_need_approval_only_with_a_heading_that_is_new_text(desk):
    write(desk, "# A\n- a\n# B\n")
    turn = desk.turn("add milk to trip, and to Call 10:30", BOTH)
    assert await turn.append("plan", "milk", heading="A") == "done"
    assert await turn.append("Call 10:30", "milk", heading="") == "done"
    assert await turn.append("trip", "milk", heading="4711") == DENIED
    assert await turn.append("plan", "beer", heading="a") == DENIED
    assert desk.asked == [
        ["/notes/trip.md", "## 4711\nmilk"],
        ["/notes/Plan.md, under A", "- beer"],
    ]


def store_as_release_0_7(desk):
    """Keep only the fields that release 0.7 stored, as one object."""
    (fields,) = json.loads(desk.database.value("SELECT reversal FROM note_changes"))
    names = "start removed added above below newline has_final_newline is_repeated"
    stored = json.dumps({name: fields[name] for name in names.split()})
    with desk.database.transaction():
        desk.database.execute("UPDATE note_changes SET reversal = ?", (stored,))


@pytest.mark.parametrize("is_old_record", [False, True])
@pytest.mark.parametrize(
    ("before", "old", "new", "edited"),
    [
        ("- a\n- b\n- c\n", "- b", "", "- a\n- b\n- c\n"),
        ("- a\n- b\n- c\n", "- b", "", "- a\n- c\n* B\n"),
        ("- a\n- b\n", "- b", "", "- a\n  - mine\n"),
        ("# Mon\n- [ ] gym\n", "[ ] gym", "[x] gym", "# Tue\n- [x] gym\n"),
        ("- a\n", "- a", "- a\n- b", "- a\n- b\n  - mine\n"),
        ("- a\n", "- a", "- a\n# B", "- a\n# B\n- mine\n"),
    ],
)
async def test_undo_leaves_the_owners_version_alone(desk, before, old, new, edited, is_old_record):
    note = write(desk, before)
    assert await desk.turn().edit("plan", old, new) == "done"
    if is_old_record:
        store_as_release_0_7(desk)
    note.write_text(edited)
    assert (await desk.undo()).why_skipped == CHANGED
    assert note.read_text() == edited


@pytest.mark.parametrize("is_old_record", [False, True])
@pytest.mark.parametrize(
    ("before", "edited"),
    [
        ("# Mon\n- a\n- gym\n- b\n", "# Tue\n- a\n- [x] gym\n- b\n"),
    ],
)
async def test_only_a_record_with_landmarks_notices_a_changed_section(
    desk, before, edited, is_old_record
):
    note = write(desk, before)
    assert await desk.turn().edit("plan", "gym", "[x] gym") == "done"
    note.write_text(edited)
    if is_old_record:
        store_as_release_0_7(desk)
        await desk.undo()
        assert note.read_text() == edited.replace("[x] ", "")
    else:
        assert (await desk.undo()).why_skipped == CHANGED
        assert note.read_text() == edited


@pytest.mark.parametrize("word", ["Plan", "rice", "tea", "jam"])
@pytest.mark.parametrize("new", ["", "- [x] milk", "- oats", "- milk\n- eggs", "- milk\n- soap"])
async def test_record_of_release_0_7_is_undone_after_an_edit_to_another_line(desk, new, word):
    before = "# Plan\n\n- rice\n- tea\n- milk\n- jam\n\n# Bought\n\n- [x] soap\n"
    note = write(desk, before)
    assert await desk.turn().edit("plan", "- milk", new) == "done"
    store_as_release_0_7(desk)
    note.write_text(note.read_text().replace(word, "other"))
    await desk.undo()
    assert note.read_text() == before.replace(word, "other")


@pytest.mark.parametrize("later", ["", "- d\n"])
async def test_record_of_release_0_7_is_undone_if_its_place_is_certain(desk, later):
    note = write(desk, "- a\n- b\n- c\n")
    await desk.turn().edit("plan", "- b", "")
    store_as_release_0_7(desk)
    note.write_text(note.read_text() + later)
    await desk.undo()
    assert note.read_text() == "- a\n- b\n- c\n" + later


async def test_undo_restores_the_encoding_of_a_note_that_lost_its_last_accent(desk):
    note = desk.folder / "Plan.md"
    line = "Составить отчёт за неделю"
    saved = f"- {line}\n- tea\n".encode("cp1251")
    note.write_bytes(saved)
    await desk.turn().edit("plan", line, "")
    assert note.read_bytes() == b"- tea\n"
    await desk.undo()
    assert note.read_bytes() == saved


@pytest.mark.parametrize(
    ("stored", "asked"),
    [
        ("🛒 Einkauf.md", "einkauf"),
        ("Groceries.md", "grocery list"),
        ("TODO.md", "to-do list"),
        ("Call 10:30.md", "call 10:30"),
        *(
            (name, name)
            for name in ("買い物\u3000メモ.md", "👨\u200d👩\u200d👧.md", "کتاب\u200cها.md")
        ),
    ],
)
async def test_existing_note_is_found_and_written(desk, stored, asked):
    note = write(desk, "- a\n", stored)
    assert await desk.turn().append(asked, "b", heading="") == "done"
    assert note.read_text() == "- a\n- b\n"


@pytest.mark.parametrize(
    ("asked", "created"),
    [
        ("Call 10:30.md", "Call 10.30.md"),
        ("What to pack?.md", "What to pack.md"),
        ("recipes/Soup", "Recipes/Soup.md"),
        ("Lecture 3/2/27", "Lecture 3-2-27.md"),
        ("Trip: Rome./con", "Trip Rome/con_.md"),
        ("Luca", "Luca.md"),
        ("Week 1 12", "Week 1 12.md"),
    ],
)
async def test_new_note_gets_a_portable_name_by_which_it_is_found_again(desk, asked, created):
    (desk.folder / "Recipes").mkdir()
    write(desk, "", "Lucas.md")
    write(desk, "", "Week 11 2.md")
    for text in ("- a", "b"):
        assert await desk.turn().append(asked, text, heading="") == "done"
    assert desk.files()[created] == b"- a\n- b\n"


@pytest.mark.parametrize("name", ["AGENTS?", "?", "*.hidden", "?/a", "AGEN\u200dTS", "a\u202eb"])
async def test_name_that_becomes_forbidden_is_refused(desk, name):
    assert await desk.turn().append(name, "a", heading="") == "invalid"


@pytest.mark.parametrize("name", ["Käse.pdf", "किराया.pdf"])
async def test_kept_file_keeps_its_letters(desk, name):
    part = {
        "raw": base64.b64encode(b"%PDF").decode(),
        "filename": unicodedata.normalize("NFD", name),
    }
    assert await desk.turn("keep it", parts=[part]).keep(name) == "done"
    assert name in desk.files()


@pytest.mark.parametrize(
    ("before", "added"),
    [
        ("<!--\n- old\n\n# Draft\n-->\n- a\n", "- Call Ana\n"),
        ("Text <!-- was:\n- old\n-->\n", "Call Ana\n"),
        ("- a <!-- ask\nfirst -->\n", "- Call Ana\n"),
        ("```\n<!--\n```\n- a --> b\n", "- Call Ana\n"),
        ("Type `<!--`\n- a --> b\n", "- Call Ana\n"),
        ("| a | b |\n|---|---|\n| 1 | 2 |\n", "\nCall Ana\n"),
        ("a | b\n:-- | --\n1 | 2\n", "\nCall Ana\n"),
        ("> [!todo]\n> - a\n", "\nCall Ana\n"),
        ("> - a long\nitem\n", "\nCall Ana\n"),
        ("We moved here in\n2019. It was cold.\n", "Call Ana\n"),
        ("We moved here in\n2019. It was cold.\n\n- a\n", "- Call Ana\n"),
        ("Type <!--\n\n- a --> b\n", "- Call Ana\n"),
        ("Steps:\n2. b\n", "3. Call Ana\n"),
        ("Steps\n2. b\n3. c\n", "4. Call Ana\n"),
    ],
)
async def test_addition_stays_out_of_other_blocks(desk, before, added):
    note = write(desk, before)
    assert await desk.turn().append("plan", "Call Ana", heading="") == "done"
    assert note.read_text() == before + added


@pytest.mark.parametrize("words", ["rice", "tea", "tea jam", "rice tea jam"])
@pytest.mark.parametrize("new", ["", "- oats", "- milk\n- eggs"])
async def test_untouched_line_is_undone_after_its_neighbors_were_reworded(desk, new, words):
    def reworded(text):
        for word in words.split():
            text = text.replace(word, f"more {word}")
        return text

    before = "# Plan\n- rice\n- tea\n- milk\n- jam\n- figs\n"
    note = write(desk, before)
    await desk.turn().edit("plan", "- milk", new)
    note.write_text(reworded(note.read_text()))
    assert (await desk.undo()).why_skipped is None
    assert sorted(note.read_text().splitlines()) == sorted(reworded(before).splitlines())
