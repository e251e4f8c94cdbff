"""In generated notes, a write changes only what it names, and undo restores that or nothing."""

import itertools
import random
from contextlib import suppress
from dataclasses import dataclass

from akshi_mesh.assistant.documents.notes.undoing import reversals_of, undo_after_edits, undo_exact
from sandbox.assistant.markdown.note_edits import Outline
from sandbox.assistant.markdown.note_text import NoteText
from sandbox.errors import MalformedInput

FRONT_MATTER = [[], ["---", "tags:", "- home", "---"], ["---", "", "plugin: basic", "", "---", ""]]
FOOTERS = [[], ["#home"], ["", "[[Index]]"], ["&nbsp;"], ["", "%% settings", "- x", "%%"]]


@dataclass(eq=False)
class Line:
    """A line, and what the generator knows of it. `owners` has its item and those above it."""

    text: str
    heading: str = ""
    name: str = ""
    owners: tuple = ()


def generated(draw):
    """Return the lines of a note. Names repeat between its sections, but not within one."""
    lines = [Line(text) for text in draw.choice(FRONT_MATTER)]
    step = draw.choice(["  ", "    ", "\t"])

    def add_items(heading, bullet, names, owners):
        for name in itertools.islice(names, draw.randint(1, 3)):
            indent = step * len(owners)
            text = f"{indent}{bullet} [ ] {name}{draw.choice(['', '  '])}"
            lines.append(Line(text, heading, name, (*owners, name)))
            if draw.random() < 0.2:
                lines.append(Line(f"{indent}  id:: {len(lines)}", heading, "", (*owners, name)))
            if len(owners) < 2 and draw.random() < 0.3:
                add_items(heading, bullet, names, (*owners, name))

    for heading in draw.sample(["To do", "Bought", "Später"], draw.randint(1, 3)):
        lines += map(Line, [f"## {heading}", *draw.choice([[], [""]])])
        names = iter(draw.sample(["tea", "steak", "milk", "oat milk", "茶", "6 eggs", "eggs"], 7))
        add_items(heading, draw.choice("-*+"), names, ())
        lines += map(Line, draw.choice(FOOTERS))
    return lines


def random_write(draw, lines, outline):
    """Return the splices of a write, and the lines that it should leave."""
    heading = draw.choice([line.heading for line in lines if line.name])
    section = [line for line in lines if line.heading == heading]
    if draw.random() < 0.3:
        at = lines.index(section[-1]) + 1
        added = Line(f"{section[0].text[0]} [ ] new")
        return [outline.appending("new", heading)[0]], [*lines[:at], added, *lines[at:]]
    names = [line.name for line in section if line.name]
    named = draw.sample(names, draw.randint(1, len(names)))
    remove = named[: draw.randint(0, 2)]
    tick = named[len(remove) :]
    expected = []
    for line in lines:
        if line not in section or not set(line.owners) & set(remove):
            is_ticked = line in section and line.name in tick
            expected.append(Line(line.text.replace("[ ]", "[x]")) if is_ticked else line)
    if len(named) == len(remove) == 1 and draw.random() < 0.5:
        return outline.replacing(remove[0], "", heading), expected
    return outline.marking(tick, remove, heading), expected


def edited_by_owner(draw, before, after):
    """Return `after` with a line added or deleted, or with a lost line typed again."""
    edited = list(after)
    at = draw.randrange(len(edited))
    lost = [Line(line.text) for line in before if line not in after]
    if draw.random() < 0.3:
        del edited[at]
    else:
        edited.insert(at + 1, draw.choice([Line("- mine"), Line("## Mine"), Line(""), *lost[:1]]))
    return edited


def test_write_changes_only_named_items_and_undo_restores_them_or_nothing():
    draw = random.Random(90)
    undone = 0
    for _ in range(500):
        newline = draw.choice(["\n", "\r\n"])
        encoding = draw.choice(["utf-8", "utf-8-sig", "utf-16"])

        def saved(lines, newline=newline, encoding=encoding):
            return "".join(line.text + newline for line in lines).encode(encoding)

        before = generated(draw)
        note = NoteText.decode(saved(before))
        splices, after = random_write(draw, before, Outline.of(note))
        assert note.spliced(*splices).encode() == saved(after)
        reversals = list(reversals_of(note, splices))
        assert undo_exact(NoteText.decode(saved(after)), reversals).encode() == saved(before)

        edited = edited_by_owner(draw, before, after)
        with suppress(MalformedInput):
            result = undo_after_edits(NoteText.decode(saved(edited)), reversals).text.splitlines()
            # The result is the original note, with only the owner's edit.
            original = [line.text for line in before]
            if len(edited) > len(after):
                (changed,) = (line.text for line in edited if line not in after)
                longer, shorter = result, original
                assert changed not in original or not changed
            else:
                (changed,) = (line.text for line in after if line not in edited)
                longer, shorter = original, result
            places = [at for at, text in enumerate(longer) if text == changed]
            assert any(longer[:at] + longer[at + 1 :] == shorter for at in places)
            undone += 1
    assert undone > 150


def test_any_text_is_edited_or_refused():
    draw = random.Random(90)
    pieces = [
        *"\n\n\n\t -#a|İ",
        "- ",
        "1. ",
        "[ ] ",
        "```",
        "%%",
        "---",
        "===",
        "## a",
        "\x0c",
        "\x85",
    ]
    for _ in range(1_500):
        text, old, new = ("".join(draw.choices(pieces, k=draw.randrange(k))) for k in (16, 3, 4))
        note = NoteText.decode(text.encode())
        outline = Outline.of(note)
        heading = draw.choice(["", "a"])
        with suppress(MalformedInput):
            match draw.randrange(3):
                case 0:
                    splices = [outline.appending(new.strip() or "a", heading)[0]]
                case 1:
                    splices = outline.marking([], [old], heading)
                case _:
                    splices = outline.replacing(old, new, heading)
            after = NoteText.decode(note.spliced(*splices).encode())
            assert undo_exact(after, list(reversals_of(note, splices))).encode() == text.encode()
