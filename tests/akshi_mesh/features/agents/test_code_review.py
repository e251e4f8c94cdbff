"""A review shows the code that will run, names what it leaves out, and is bounded."""

import ast
import hashlib
import json
import random

import pytest

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.api.operation import EVERYTHING, Caller
from akshi_mesh.authoring.environments.lock import Lock, LockedLibrary
from akshi_mesh.authoring.environments.source import SourceVersion
from akshi_mesh.cli.code_review import print_review
from akshi_mesh.features.agents.packages.format import Manifest, listed, packed_lock, write_package
from akshi_mesh.features.agents.review import compare as comparing
from akshi_mesh.features.agents.review.compare import LINES_MAX, compare, read_piece
from akshi_mesh.features.agents.review.snapshots import CodeSnapshot, SnapshotFile
from akshi_mesh.features.agents.review.text import decode
from akshi_mesh.features.agents.running.code_review import review_stored
from akshi_mesh.features.deploy import operations
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.deploy.packing import AUTHOR, package

NOTHING = CodeSnapshot()
HIDDEN = b"# coding: utf-7\n#+AAo-steal()\n"


def snapshot(source, others=(), *, tier=1):
    def file(data):
        digest = hashlib.sha256(data).digest()
        return SnapshotFile(len(data), digest, lambda at, count: data[at : at + count])

    files = {"agent.py": source, **dict(others)}
    return CodeSnapshot(tier, "agent.py", {path: file(data) for path, data in files.items()})


def added(review):
    return [line.text for line in review.files[0].lines if line.kind == "added"]


@pytest.mark.parametrize(
    ("source", "tier", "lines"),
    [
        (HIDDEN, 1, ["# coding: utf-7", "#+AAo-steal()"]),
        (HIDDEN, 2, ["# coding: utf-7", "#", "steal()"]),
        (b"\xef\xbb\xbf#\rsteal()\r\n", 1, ["#", "steal()"]),
        (b"#\x0ccheck()\xe2\x80\xa8", 2, [r"#\x0ccheck()\u2028"]),
        (b"# coding: utf-7\n#+AA0-check()", 2, ["# coding: utf-7", r"#\x0dcheck()"]),
        (b"  '\\x00\0' ", 1, [r"  '\x5cx00\x00'␣"]),
        (b"# coding: punycode\n-", 2, []),
        (b"# coding: zlib\n", 2, []),
    ],
)
def test_source_is_decoded_as_in_its_tier(source, tier, lines):
    assert added(compare(snapshot(source, tier=tier), NOTHING)) == lines


def test_decoded_source_has_the_compilers_syntax_tree():
    pieces = [b"\n", b"\r", b"\r\n", b"\f", b"#", b"a", b"+AAo-", b"'\xe9'", b"'\xc3\xa9'", b"\0"]
    pieces += [b"\xef\xbb\xbf", b"#coding:utf-7\r", b"#coding=latin-1 ", b"#coding:utf-16\n"]
    chance = random.Random(1)
    compared = 0
    for _ in range(10_000):
        data = b"".join(chance.choices(pieces, k=chance.randrange(8)))
        text = decode("a.py", data, 2)
        try:
            tree = ast.dump(ast.parse(data))
        except SyntaxError, ValueError:
            continue
        if text is not None:
            assert ast.dump(ast.parse(text)) == tree, data
            compared += 1
    assert compared > 2_000


def test_change_of_tier_reveals_code_in_an_identical_file():
    assert added(compare(snapshot(HIDDEN, tier=2), snapshot(HIDDEN))) == ["#", "steal()"]


@pytest.mark.parametrize("steps", [0, 150, 10_000])
def test_diff_turns_old_into_new_on_any_budget(steps):
    chance = random.Random(steps)
    for _ in range(200):
        old, new = (chance.choices("abcd", k=chance.randrange(30)) for _ in range(2))
        lines = list(comparing._diff(old, new, comparing._ReviewBudget(steps=steps)))
        removed = {line.number for line in lines if line.kind == "removed"}
        patched = [text for number, text in enumerate(old, 1) if number not in removed]
        for line in lines:
            if line.kind == "added":
                patched.insert(line.number - 1, line.text)
        assert patched == new


def test_expensive_diff_is_abandoned_and_shortened():
    source = b"".join(b"%d\n" % (number % 150) for number in range(30_000))
    (file,) = compare(snapshot(source + b"a"), snapshot(source)).files
    assert (len(file.lines), file.note.split(":")[0]) == (LINES_MAX, "shortened")


def test_every_omitted_file_is_listed_and_can_be_read_whole():
    others = {"long.py": b"x" * 250_000, "many.py": b"x\n" * 4_500, "model.bin": b"\xffx"}
    others |= {"site-packages/\u05d0.py": b"x"}
    code = snapshot(b"", others)
    review = compare(code, NOTHING)
    assert any("unreviewed" in note for note in review.notes)
    assert any("in full: 3." in note for note in review.notes)
    counts = []
    for file in review.files[1:]:
        assert "not shown" in file.note
        pieces = [read_piece(code, NOTHING, file.path, 0)]
        while offset := pieces[-1].next_offset:
            pieces.append(read_piece(code, NOTHING, file.path, offset))
        counts.append(sum(line.text.count("x") for p in pieces for line in p.files[0].lines))
    assert counts == [250_000, 4_500, 1, 1]


def test_large_file_is_listed_without_being_read():
    code = CodeSnapshot(files={"weights": SnapshotFile(1 << 30, b"", pytest.fail)})
    assert compare(code, NOTHING).files[0].note.startswith("not shown")


@pytest.mark.parametrize(
    ("name", "offset", "error"), [("../agent.py", 0, NotFound), ("agent.py", -1, BadRequest)]
)
def test_piece_outside_the_package_is_refused(name, offset, error):
    with pytest.raises(error):
        read_piece(snapshot(b"x"), NOTHING, name, offset)


def test_package_text_stays_behind_the_bar_when_it_wraps(capsys):
    code = snapshot(b"FAKE\x1b[G " * 90, {"FAKE \u3164" * 30: b"\rFAKE"})
    print_review(compare(code, NOTHING))
    lines = [line for line in capsys.readouterr().out.split("\n") if "FAKE" in line]
    assert {line[17:20] for line in lines} == {" | "}
    assert not set("".join(lines)) & set("\x1b\r\u3164")


def test_tier_2_update_lists_each_change_to_libraries(tmp_path):
    def pin(name, version="1", marker="", digit="0"):
        return LockedLibrary(name, version, marker, (digit * 64,))

    home = Home(tmp_path)
    home.sources_path.mkdir()
    digest = hashlib.sha256(HIDDEN).hexdigest()
    old = SourceVersion("agent", {"agent.py": digest}, Lock(tuple(map(pin, "abcde"))))
    (home.sources_path / digest).write_bytes(HIDDEN)
    (home.sources_path / f"{old.cid}.json").write_bytes(old.encode())
    pins = (pin("a"), pin("b", "2"), pin("c", digit="1"), pin("d", marker="os_name=='x'"), pin("f"))
    files = {"agent.py": HIDDEN + b"+AGE-()", "agent.tier2.lock": packed_lock(Lock(pins))}
    facts = (AUTHOR.public_key, "clerk", "2", "", "", frozenset(), "", listed(files))
    path = tmp_path / "clerk.akshi"
    path.write_bytes(write_package(Manifest(*facts, native_tier=2), files, AUTHOR))
    review = review_stored(home, path, (f"runner:{old.cid}", ""), None, 0)
    assert added(review) == ["a()"]
    assert review.libraries == (
        ("unchanged", "a 1"),
        ("changed", "b 1 -> 2"),
        ("changed", "c 1 (same version, different hashes)"),
        ("changed", "d 1 (for other platforms or Pythons)"),
        ("removed", "e 1"),
        ("added", "f 1"),
    )
    assert "steal()" in added(review_stored(home, path, ("runner:lost", ""), None, 0))


def test_api_client_cannot_read_the_code():
    with pytest.raises(Denied):
        operations.review.admit(Caller("app", frozenset({EVERYTHING}), agents=frozenset()))


def test_inspect_opens_a_package_unless_it_was_altered(tmp_path, capsys):
    path = package(tmp_path, "clerk", "1", "journal")
    assert main(["agents", "inspect", path, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["wants"] == ["journal"]
    assert main(["agents", "inspect", path, "--file", "site-packages/helper.py"]) == 0
    assert "| WORD = 'version'" in capsys.readouterr().out
    file = tmp_path / "clerk-1.akshi"
    file.write_bytes(file.read_bytes().replace(b"WORD", b"WORK"))
    assert main(["agents", "inspect", path]) != 0
    assert "changed after it was signed" in capsys.readouterr().err
