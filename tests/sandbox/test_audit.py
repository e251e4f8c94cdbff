"""Audit records are canonical and bounded, and are coalesced without losing counts."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor
from sandbox.audit import (
    DETAIL_CHARS_MAX,
    FACT_CHARS_MAX,
    FACT_NAME_CHARS_MAX,
    FACTS_MAX,
    FOLD_MS,
    FOLDS_MAX,
    RECORDS_BURST,
    WHOLE_CHARS_MAX,
    AuditCoalescer,
    AuditEvent,
    AuditRecord,
    AuditWriter,
)
from sandbox.errors import AuditUnavailable, MalformedInput
from sandbox.pacing.rate import TokenBucket
from tests.sandbox.fakes import FakeNode

RECORD = AuditRecord(
    at_ms=1_000,
    event=AuditEvent.REFUSED,
    agent="writer",
    originator="did:key:z1",
    task_id=bytes(32),
    number=3,
    function="a2a.send",
    code="not-allowed",
    detail="friend/reader",
    request_hash=bytes(32),
)
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=300)
records = st.builds(
    AuditRecord,
    at_ms=st.integers(0, 2**62),
    event=st.sampled_from(AuditEvent),
    agent=texts,
    originator=texts,
    task_id=st.binary(max_size=32),
    number=st.integers(-1, 2**32),
    function=texts,
    code=texts,
    detail=texts,
    request_hash=st.binary(max_size=32),
    count=st.integers(1, 2**40),
    until_ms=st.integers(0, 2**62),
    facts=st.dictionaries(
        st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=FACT_NAME_CHARS_MAX),
        texts,
        max_size=FACTS_MAX,
    ).map(lambda facts: tuple(facts.items())),
)


@given(records)
def test_record_from_bytes_returns_what_was_written(record: AuditRecord) -> None:
    assert AuditRecord.from_cbor(record.to_cbor()) == record


@given(st.binary())
def test_record_decode_rejects_arbitrary_bytes(data: bytes) -> None:
    with pytest.raises(MalformedInput):
        AuditRecord.from_cbor(data)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *[(1, "x"), (2, "eaten"), (9, "x" * 257), (11, 0), (12, 999), (5, "x"), (11, True)],
        *[(13, 1), (13, {}), (13, {"a": 1}), (13, {1: "a"}), (13, {"a": "x" * 257}), (14, 1)],
        *[(13, {"": "a"}), (13, {"n" * 113: "a"}), (13, {str(n): "" for n in range(41)})],
    ],
)
def test_record_refuses_impossible_fields(key: int, value: object) -> None:
    fields = cbor.loads(RECORD.to_cbor())
    assert isinstance(fields, dict)
    with pytest.raises(MalformedInput):
        AuditRecord.from_cbor(cbor.dumps(fields | {key: value}))


@pytest.mark.parametrize("value", [[], {}, {1: 1}, None])
def test_record_refuses_other_shapes(value: object) -> None:
    with pytest.raises(MalformedInput):
        AuditRecord.from_cbor(cbor.dumps(value))  # type: ignore[arg-type]


def test_long_detail_is_marked_as_cut() -> None:
    long = replace(RECORD, detail="x" * 300)
    kept = AuditRecord.from_cbor(long.to_cbor())
    assert len(kept.detail) == DETAIL_CHARS_MAX
    assert kept.detail.endswith("…")


def test_facts_are_sorted_canonically_and_looked_up_by_name() -> None:
    record = replace(RECORD, facts=(("tier", "high"), ("body", "00"), ("by", "alice")))
    assert record.facts == (("by", "alice"), ("body", "00"), ("tier", "high"))
    assert record == replace(RECORD, facts=(("by", "alice"), ("tier", "high"), ("body", "00")))
    assert (record.fact("tier"), record.fact("score")) == ("high", "")
    assert RECORD.to_cbor() == replace(RECORD, facts=()).to_cbor()


def test_too_many_facts_are_counted_and_too_long_ones_cut() -> None:
    many = replace(RECORD, facts=tuple((f"f{n:02}", "x" * 300) for n in range(FACTS_MAX + 4)))
    assert len(many.facts) == FACTS_MAX
    assert many.fact("more") == "5 facts left out"
    kept = AuditRecord.from_cbor(many.to_cbor())
    assert len(kept.fact("f00")) == FACT_CHARS_MAX


@pytest.mark.parametrize("facts", [(("a", ""), ("a", "")), (("", ""),), (("n" * 113, ""),)])
def test_duplicate_empty_or_overlong_fact_name_is_rejected(
    facts: tuple[tuple[str, str], ...],
) -> None:
    with pytest.raises(MalformedInput):
        replace(RECORD, facts=facts)


def test_repeated_events_become_one_record() -> None:
    folding = AuditCoalescer()
    assert folding.admit(RECORD) == [RECORD]
    for number in range(500):
        assert folding.admit(replace(RECORD, at_ms=1_000 + number, number=number)) == []
    assert list(folding.due(1_999)) == []
    (folded,) = folding.due(1_000 + FOLD_MS)
    assert (folded.count, folded.at_ms, folded.until_ms) == (500, 1_000, 1_499)
    assert list(folding.drain()) == []


def test_repeated_events_are_written_when_a_wrong_clock_is_corrected() -> None:
    """Otherwise a coalesced refusal would stay unwritten until the clock caught up."""
    folding = AuditCoalescer()
    folding.admit(replace(RECORD, at_ms=9_000_000))
    folding.admit(replace(RECORD, at_ms=9_000_001))
    now = replace(RECORD, at_ms=1_000)
    old, new = folding.admit(now)
    assert (old.count, new) == (1, now)
    folding.admit(replace(RECORD, at_ms=1_001))
    assert [folded.count for folded in folding.due(0)] == [1]


def test_later_event_flushes_the_coalesced_record_and_starts_a_new_one() -> None:
    folding = AuditCoalescer()
    folding.admit(RECORD)
    folding.admit(RECORD)
    later = replace(RECORD, at_ms=3_000)
    old, new = folding.admit(later)
    assert (old.count, new) == (1, later)
    assert folding.admit(replace(RECORD, at_ms=9_000)) == [replace(RECORD, at_ms=9_000)]


@pytest.mark.parametrize("change", ["event", "function", "code", "detail", "originator", "facts"])
def test_only_equal_events_are_combined(change: str) -> None:
    folding = AuditCoalescer()
    values = {"event": AuditEvent.FAILED, "facts": (("score", "7"),)}
    other = replace(RECORD, **{change: values.get(change, "other")})  # type: ignore[arg-type]
    assert folding.admit(RECORD) == [RECORD]
    assert folding.admit(other) == [other]
    assert list(folding.drain()) == []


@pytest.mark.job("long")
@given(st.lists(st.tuples(st.integers(0, 600), st.integers(0, 3_000)), max_size=600))
def test_repeated_events_are_counted_in_bounded_memory(knocks: list[tuple[int, int]]) -> None:
    folding, written = AuditCoalescer(), []
    for kind, at_ms in sorted(knocks, key=lambda knock: knock[1]):
        written += folding.admit(replace(RECORD, detail=str(kind), at_ms=at_ms))
        written += folding.due(at_ms)
        assert len(folding) <= FOLDS_MAX
    written += folding.drain()
    assert sum(record.count for record in written) == len(knocks)


def test_too_many_kinds_of_events_are_written_one_by_one() -> None:
    folding = AuditCoalescer()
    for kind in range(FOLDS_MAX):
        record = replace(RECORD, detail=str(kind))
        assert folding.admit(record) == [record]
    folding.admit(replace(RECORD, detail="0"))
    new = replace(RECORD, detail="new")
    folded, written = folding.admit(new)
    assert (folded.detail, folded.count, written) == ("0", 1, new)
    assert folding.admit(replace(RECORD, detail="newer")) == [replace(RECORD, detail="newer")]


def test_token_bucket_refills_up_to_its_burst() -> None:
    budget = TokenBucket(burst=2, per_s=4, now_s=0)
    assert [budget.take(0), budget.take(0), budget.take(0)] == [True, True, False]
    assert budget.wait_s(0) == 0.25
    assert budget.take(0.25)
    assert not budget.take(0.2)  # a clock that goes back adds no tokens
    budget.charge(10)
    assert budget.wait_s(0.25) == pytest.approx(11 / 4)
    assert [budget.take(100), budget.take(100), budget.take(100)] == [True, True, False]


ALLOWED = replace(RECORD, event=AuditEvent.ALLOWED, function="filesystem.read-file", code="")


def test_audit_budget_refuses_actions_and_combines_refusals() -> None:
    node = FakeNode()
    audit_writer = AuditWriter(node, now_s=0)
    for _ in range(RECORDS_BURST):
        assert audit_writer.record(ALLOWED, now_s=0)
    assert not audit_writer.record(ALLOWED, now_s=0)
    node.state.audit.clear()
    for number in range(50):
        assert audit_writer.record(replace(RECORD, detail=f"target {number}"), now_s=0)
    audit_writer.close()
    assert [(record.count, record.detail) for record in node.state.audit] == [(1, ""), (49, "")]
    assert audit_writer.record(ALLOWED, now_s=60)


def test_calls_without_effects_are_combined_and_actions_are_not() -> None:
    node = FakeNode()
    audit_writer = AuditWriter(node, now_s=0)
    for record in (ALLOWED, replace(ALLOWED, function="task.now"), replace(RECORD, function="")):
        for _ in range(3):
            audit_writer.record(replace(record, event=record.event), now_s=0)
    violation = replace(RECORD, event=AuditEvent.VIOLATION, function="task.now")
    audit_writer.record(violation, now_s=0)
    audit_writer.record(violation, now_s=0)
    assert len(node.state.audit) == 3 + 1 + 1 + 2
    audit_writer.flush(1_500)
    assert len(node.state.audit) == 7
    audit_writer.flush(2_000)
    assert [record.count for record in node.state.audit[7:]] == [2, 2]


def test_unavailable_log_raises() -> None:
    node = FakeNode()
    node.audit_full = True
    for record in (ALLOWED, RECORD):
        with pytest.raises(AuditUnavailable):
            AuditWriter(node, now_s=0).record(record, now_s=0)


def test_record_that_is_not_cbor_is_refused():
    with pytest.raises(MalformedInput, match="audit record"):
        AuditRecord.from_cbor(b"\xff")


def test_coalescer_keeps_one_window_for_each_kind_of_event():
    coalescer = AuditCoalescer()
    for record in (RECORD, RECORD, replace(RECORD, function="journal.append")):
        coalescer.admit(record)
    assert len(coalescer) == 2


def test_detail_is_bounded_before_it_is_redacted():
    assert len(replace(RECORD, detail="a" * (WHOLE_CHARS_MAX + 1)).detail) == WHOLE_CHARS_MAX


def test_record_of_a_change_has_no_call_number():
    assert AuditRecord.of_change(at_ms=0, event=AuditEvent.AGENT, code="purged").number == -1


@pytest.mark.parametrize("name", ["", "a" * (FACT_NAME_CHARS_MAX + 1)])
def test_one_invalid_fact_name_among_valid_ones_is_refused(name):
    with pytest.raises(MalformedInput):
        replace(RECORD, facts=(("valid", "1"), (name, "2")))


def test_facts_may_reach_their_limits():
    facts = tuple((str(at).zfill(FACT_NAME_CHARS_MAX), "") for at in range(FACTS_MAX))
    assert replace(RECORD, facts=facts).facts == facts


def test_refusals_keep_their_details_until_each_has_used_one_token_of_the_budget():
    node = FakeNode()
    audit_writer = AuditWriter(node, now_s=0)
    for _ in range(RECORDS_BURST - 2):
        audit_writer.record(ALLOWED, now_s=0)
    for code in "abc":
        audit_writer.record(replace(RECORD, code=code), now_s=0)
    details = [(record.detail, record.number) for record in node.state.audit[-3:]]
    assert details == [(RECORD.detail, 3), (RECORD.detail, 3), ("", -1)]


def test_merged_record_starts_at_the_first_repeat():
    coalescer = AuditCoalescer()
    for at_ms in (1_000, 1_100, 1_200):
        coalescer.admit(replace(RECORD, at_ms=at_ms))
    (merged,) = coalescer.drain()
    assert (merged.at_ms, merged.until_ms, merged.count) == (1_100, 1_200, 2)
