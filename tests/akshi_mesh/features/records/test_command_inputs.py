"""The parsers of conditions, operations and IDs on the command line."""

import io
import json
import sys
from decimal import Decimal
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.commands.journal import erase_prompt
from akshi_mesh.commands.records import erase_command
from akshi_mesh.commands.records.conditions import OPERATORS, TypedCondition
from akshi_mesh.commands.records.inputs import parse_fields, parse_operations, read_ids
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.records import operations

PIECES = [*OPERATORS, *' "\\[]{},=!\n', " ", "qty", "5", "1e999", "null", "é", "\udc80"]
words = st.lists(st.sampled_from(PIECES) | st.text(max_size=3), max_size=9).map("".join)
scalars = st.none() | st.booleans() | st.integers(-(2**63), 2**64) | st.text(max_size=8)
scalars |= st.floats(allow_nan=False, allow_infinity=False)


@pytest.mark.parametrize(
    ("word", "triple", "as_text"),
    [
        ("qty < 5", ["qty", "<", 5], "5"),
        ("qty<=-2.50", ["qty", "<=", -2.5], "-2.50"),
        ("due date >= 2027-03-01", ["due date", ">=", "2027-03-01"], None),
        ("name == Bed in a box", ["name", "==", "Bed in a box"], None),
        ("note == a < b", ["note", "==", "a < b"], None),
        ('zip == "10115"', ["zip", "==", "10115"], None),
        ("zip == 01067", ["zip", "==", "01067"], None),
        (f"serial == {2**70}", ["serial", "==", str(2**70)], None),
        ("name == NaN", ["name", "==", "NaN"], None),
        ("done == true", ["done", "==", True], "true"),
        ("sku prefix 1.50", ["sku", "prefix", "1.50"], None),
        ('bin in [1.0, "b"]', ["bin", "in", [1.0, "b"]], ["1.0", "b"]),
        ("in has prefix", ["in", "has", "prefix"], None),
        ('"checked in by" == ann', ["checked in by", "==", "ann"], None),
    ],
)
def test_value_is_json_if_it_parses_and_otherwise_text(word, triple, as_text):
    condition = TypedCondition.parse(word)
    other = condition.other_reading()
    assert json.dumps(condition.triple) == json.dumps(triple)
    assert (other and other.value) == as_text


@pytest.mark.parametrize(
    "word", ["", "qty", "qty 5", "qty <", "< 5", "a != 1", "a = 1", "a <> 1", "a in b,c", '"a < 1']
)
def test_malformed_condition_is_refused_with_a_hint(word):
    with pytest.raises(UsageError) as refusal:
        TypedCondition.parse(word)
    assert refusal.value.hint


def test_condition_with_invalid_bytes_is_refused():
    with pytest.raises(UsageError, match="not valid UTF-8"):
        TypedCondition.parse("name == caf\udce9")


def test_field_with_invalid_bytes_is_refused():
    with pytest.raises(UsageError, match="not valid UTF-8"):
        parse_fields(["name=caf\udce9"])


@given(words)
def test_any_word_is_refused_or_means_the_same_once_it_is_printed(word):
    try:
        condition = TypedCondition.parse(word)
    except UsageError:
        return
    assert condition.operator in OPERATORS
    assert TypedCondition.parse(str(condition)).triple == condition.triple


@given(st.text(min_size=1, max_size=8) | words.filter(bool), st.sampled_from(OPERATORS), st.data())
def test_every_condition_can_be_typed(field, operator, data):
    values = {"in": st.lists(scalars, max_size=3), "prefix": st.text(max_size=8)}
    triple = [field, operator, data.draw(values.get(operator, scalars))]
    word = f"{json.dumps(field)} {operator} {json.dumps(triple[2])}"
    assert json.dumps(TypedCondition.parse(word).triple) == json.dumps(triple)


def test_flags_become_operations():
    assert parse_operations(["a=+2", "b=-0.5", 'c:="1.10"'], ["t=x=y", "t=z"], ["t=old"]) == {
        "a": {"add": 2},
        "b": {"add": -0.5},
        "c": {"add": "1.10"},
        "t": {"members": {"x=y": True, "z": True, "old": False}},
    }


@given(st.decimals(-(10**20), 10**20, places=18) | st.decimals(-999, 999, places=2))
def test_amount_is_never_rounded(amount):
    sent = parse_operations([f"qty={amount:f}"], [], [])["qty"]["add"]
    assert Decimal(str(sent)) == amount


@pytest.mark.parametrize(
    "flags",
    [
        (["qty"], [], []),
        (["qty=two"], [], []),
        (["qty=1", "qty=2"], [], []),
        (["tags=1"], ["tags=a"], []),
        ([], ["tags=a"], ["tags=a"]),
        ([], ["tags"], []),
    ],
)
def test_malformed_or_contradictory_flags_are_refused(flags):
    with pytest.raises(UsageError):
        parse_operations(*flags)


def pipe(monkeypatch, data):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


def test_ids_are_whole_lines(monkeypatch):
    pipe(monkeypatch, "\ufeffa b\r\n\n-\nx\u2028y\na b".encode())
    assert read_ids() == ["a b", "-", "x\u2028y"]


@pytest.mark.parametrize("data", [b"", b"\n", b"a\nb\tc\n", b"\xff"])
def test_bad_ids_are_refused(monkeypatch, data):
    pipe(monkeypatch, data)
    with pytest.raises(UsageError):
        read_ids()


@pytest.mark.parametrize(
    ("answer", "is_seen", "batches"), [("y\n", True, 2), ("\n", True, 0), ("y\n", False, 0)]
)
def test_piped_ids_are_erased_after_one_question_on_the_terminal(
    monkeypatch, tmp_path, capsys, answer, is_seen, batches
):
    record_ids = [f"r{number}" for number in range(operations.ERASURES_MAX + 1)]
    pipe(monkeypatch, "\n".join(record_ids).encode())
    (tmp_path / "tty").write_text(answer)
    monkeypatch.setattr(erase_prompt, "TERMINAL", tmp_path / "tty")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_seen)
    report = {"journal": "notes", "erased": 1, "confirmed": [], "keeping": [], "notes": []}
    session = Mock(call=Mock(return_value=report))
    if batches:
        erase_command.erase(session, "notes", stdin=True)
    else:
        with pytest.raises(Refused):
            erase_command.erase(session, "notes", stdin=True)
    sent = [record_id for call in session.call.call_args_list for record_id in call.args[2]]
    assert (session.call.call_count, sent) == (batches, record_ids if batches else [])
    assert capsys.readouterr().err.count("permanently erase") == int(is_seen)


def test_number_that_a_float_would_round_is_refused():
    with pytest.raises(UsageError, match="would be rounded"):
        parse_fields(["price:=40.000000000000000321"])
    with pytest.raises(UsageError, match="would be rounded"):
        TypedCondition.parse("price >= 40.000000000000000321")
    assert TypedCondition.parse("sku prefix 40.000000000000000321").value.endswith("321")


@pytest.mark.parametrize("value", ["10,00", "-1.200,50", "1,200", "01.06.2027", "6/1/2027"])
def test_range_refuses_a_local_number_or_date_unless_it_is_quoted(value):
    with pytest.raises(UsageError, match="letter by letter"):
        TypedCondition.parse(f"p > {value}")
    assert TypedCondition.parse(f'p > "{value}"').value == value
    assert TypedCondition.parse(f"p == {value}").value == value


@pytest.mark.parametrize(
    ("word", "form"),
    [
        ("fine+=5", "--add fine=5"),
        ("fine += 2.50", "--add fine=2.50"),
        ("fine+:=5", "--add fine=5"),
        ("late fee-=5", "--add 'late fee=-5'"),
        ("fine-=-5", "--add fine=5"),
        ("tags+=new", "--include tags=new"),
        ("tags-=old", "--exclude tags=old"),
        ("fine*=2", "NAME=TEXT"),
        ("qty>=5", "records find"),
        ("status!=open", "records find"),
    ],
)
def test_operator_is_refused_instead_of_becoming_part_of_a_name(word, form):
    with pytest.raises(UsageError) as refusal:
        parse_fields([word])
    assert form in refusal.value.hint


def test_name_that_ends_in_a_sign_can_be_written_as_json():
    words = ['{"A+": 5}', "phone=+46", "a-b=c+=d"]
    assert parse_fields(words) == {"A+": 5, "phone": "+46", "a-b": "c+=d"}
    assert parse_operations(["A+:=5"], [], []) == {"A+": {"add": 5}}


@pytest.mark.parametrize(("word", "form"), [("fine+=5", "fine=5"), ("fine-=5", "fine=-5")])
def test_addition_with_an_operator_is_refused(word, form):
    with pytest.raises(UsageError) as refusal:
        parse_operations([word], [], [])
    assert f"--add {form}" in refusal.value.hint
