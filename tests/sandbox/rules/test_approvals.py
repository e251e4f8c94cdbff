"""Approvals: every field of the subject is bound, and records are bounded and canonical."""

import contextlib
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, invariant, rule

from identity import cbor
from identity.trust import Capability
from sandbox.errors import ApprovalClosed, ApprovalRefused, MalformedApproval
from sandbox.rules.approvals import (
    MEMORY_MS,
    PAUSE_MS,
    PAUSE_MS_MAX,
    QUORUM_MAX,
    RECORD_BYTES_MAX,
    RULE_DEFAULT,
    TEXT_BYTES_MAX,
    TIMEOUT_S_MAX,
    Approval,
    ApprovalDenied,
    ApprovalRule,
    ApprovalState,
    Approved,
    Question,
    Risk,
    RiskRatedField,
    Subject,
    Tier,
    TimedOut,
    Vote,
    Withdrawn,
    bounded,
    digest_of,
    nonce_of,
    question_limit,
)
from tests.sandbox.questions import SUBJECT, question, subject


@pytest.mark.parametrize(
    ("when", "asks"),
    [
        ("always", {"low", "medium", "high", "unheard of"}),
        ("medium", {"medium", "high", "unheard of"}),
        ("high", {"high", "unheard of"}),
        ("never", set()),
    ],
)
def test_rule_requires_approval_at_or_above_its_tier(when: str, asks: set[str]) -> None:
    rule = ApprovalRule(when)  # type: ignore[arg-type]
    assert {tier for tier in ("low", "medium", "high", "unheard of") if rule.asks(tier)} == asks


def test_default_rule_asks_for_high_risk() -> None:
    assert ApprovalRule("high", 24 * 3_600, 1) == RULE_DEFAULT


@pytest.mark.parametrize(
    "wrong",
    [
        {"when": "sometimes"},
        {"timeout_s": 0},
        {"timeout_s": 30 * 86_400 + 1},
        {"timeout_s": True},
        {"quorum": 0},
        {"quorum": 10},
    ],
)
def test_rule_refuses_invalid_values(wrong: dict[str, object]) -> None:
    with pytest.raises(MalformedApproval):
        ApprovalRule(**wrong)  # type: ignore[arg-type]


OTHERS: dict[str, object] = {
    "agent": "other",
    "agent_did": "did:key:z6MkOther",
    "module_cid": "bafkother",
    "capability": Capability.SPEND,
    "function": "spend.charge",
    "request_hash": digest_of(b"other"),
    "body_hash": digest_of(b"other body"),
    "secret_names": ("another",),
    "originator": "did:key:z6MkStranger",
    "chain": ("did:key:z6MkA/one",),
    "policy_hash": digest_of(b"another policy"),
    "price": "9.00EUR",
    "payee": "mallory",
    "nonce": nonce_of(bytes(32), 8),
}


@pytest.mark.parametrize("field", sorted(OTHERS))
def test_each_field_is_part_of_the_hash(field: str) -> None:
    assert set(OTHERS) == set(Subject.__slots__)
    assert replace(SUBJECT, **{field: OTHERS[field]}).hash != SUBJECT.hash  # type: ignore[arg-type]


def test_nonce_is_unique_for_each_call_of_a_task() -> None:
    assert nonce_of(bytes(32), 1) == nonce_of(bytes(32), 1)
    assert len({nonce_of(bytes([task]) * 32, n) for task in range(3) for n in range(3)}) == 9


def test_question_refuses_the_subject_of_another_call() -> None:
    with pytest.raises(AssertionError):
        question(request=b"another request", subject=SUBJECT)
    with pytest.raises(AssertionError):
        question(number=99, subject=SUBJECT)


@given(st.text(max_size=2_000))
def test_long_strings_are_truncated_with_digest_and_stay_distinct(text: str) -> None:
    cut = bounded(text)
    assert len(cut.encode()) <= TEXT_BYTES_MAX
    assert bounded(cut) == cut
    assert bounded(text + "x") != cut


def test_bounded_escapes_lone_surrogate() -> None:
    assert bounded("a\ud800") == "a\\ud800"


@pytest.mark.parametrize(
    ("key", "value"),
    [(1, 7), (8, [1]), (10, [b"x"]), (4, "telepathy"), (1, "x" * 300), (6, b"short")],
)
def test_subject_decode_rejects_invalid_field(key: int, value: object) -> None:
    fields: Any = cbor.loads(SUBJECT.encode())
    fields[key] = value
    with pytest.raises(MalformedApproval):
        Subject.decode(cbor.dumps(fields))


@given(st.binary(max_size=200))
def test_subject_decode_round_trips_or_rejects_arbitrary_bytes(data: bytes) -> None:
    with contextlib.suppress(MalformedApproval):
        assert Subject.decode(data).encode() == data


@given(st.integers(0, 10_000), st.integers(0, 255))
def test_subject_read_notices_one_changed_byte(place: int, value: int) -> None:
    data = bytearray(SUBJECT.encode())
    if data[place % len(data)] == value:
        return
    data[place % len(data)] = value
    with contextlib.suppress(MalformedApproval):
        assert Subject.decode(bytes(data)).hash != SUBJECT.hash


def test_subject_round_trips_through_encoding() -> None:
    rich = subject(secret_names=("a", "b"), chain=("did:key:z6MkA/x",), price="1.00EUR", payee="p")
    assert Subject.decode(rich.encode()) == rich


@pytest.mark.parametrize(
    "wrong",
    [
        {"request_hash": b"short"},
        {"nonce": b""},
        {"policy_hash": b"x"},
        {"body_hash": b"x"},
        {"chain": ("a/b",) * 5},
    ],
)
def test_subject_refuses_invalid_values(wrong: dict[str, object]) -> None:
    with pytest.raises(MalformedApproval):
        replace(SUBJECT, **wrong)  # type: ignore[arg-type]


def test_excess_secret_names_are_digested_and_stay_distinct() -> None:
    many, others = (subject(secret_names=tuple(map(str, range(n)))) for n in (17, 18))
    assert len(many.secret_names) == len(others.secret_names) == 16
    assert many.hash != others.hash
    assert Subject.decode(many.encode()) == many


def test_texts_of_a_question_are_bounded() -> None:
    long = question(summary="s" * 5_000, target="t" * 5_000)
    assert isinstance(long, Question)
    assert len(long.summary) <= TEXT_BYTES_MAX
    assert len(long.target) <= TEXT_BYTES_MAX


@given(st.binary(max_size=200), st.data())
def test_request_digest_depends_on_every_byte(request: bytes, data: st.DataObject) -> None:
    at = data.draw(st.integers(0, len(request)))
    assert digest_of(request) != digest_of(request[:at] + b"x" + request[at:])
    assert digest_of(b"a" * 5_000) != digest_of(b"a" * 4_999 + b"b")


START_MS = 1_800_000_000_000
END_MS = START_MS + 300_000
WRONG = digest_of(b"another subject")
OPERATORS = ("did:key:a", "did:key:b", "did:key:c")


def asked(id: str = "apr-0000000000000001", **changes: object) -> Approval:
    return Approval.asked(id, question(**changes), now_ms=START_MS)


def yes(row: Approval, who: str = "did:key:a", now_ms: int = START_MS) -> Approval:
    return row.voted(who, approves=True, subject=row.subject.hash, now_ms=now_ms)


def no(row: Approval, who: str = "did:key:a", now_ms: int = START_MS) -> Approval:
    return row.voted(who, approves=False, subject=row.subject.hash, now_ms=now_ms, note="why")


def test_each_approval_state_maps_to_its_decision() -> None:
    row = asked()
    assert row.decision is None
    assert yes(row).decision == Approved(row.id)
    assert no(row).decision == ApprovalDenied("why")
    assert row.at(END_MS).decision == TimedOut()
    assert row.withdrawn("gone", now_ms=START_MS).decision == Withdrawn("gone")
    used = yes(row).used(subject=row.subject.hash, now_ms=START_MS)
    assert used.decision == ApprovalDenied("the approval was already used")


def test_approval_expires_at_the_exact_millisecond() -> None:
    row = asked()
    assert row.at(END_MS - 1).state is ApprovalState.PENDING
    assert row.at(END_MS).state is ApprovalState.EXPIRED
    assert yes(row, now_ms=END_MS - 1).state is ApprovalState.APPROVED
    with pytest.raises(ApprovalClosed, match="is expired"):
        yes(row, now_ms=END_MS)
    approved = yes(row)
    assert approved.used(subject=row.subject.hash, now_ms=END_MS - 1).state is ApprovalState.USED
    with pytest.raises(ApprovalClosed, match="is expired"):
        approved.used(subject=row.subject.hash, now_ms=END_MS)


def test_operator_can_change_a_yes_to_a_no() -> None:
    row = yes(asked(quorum=2))
    denied = no(row)
    assert denied.state is ApprovalState.DENIED
    assert len(denied.votes) == 1


def test_votes_of_removed_operators_do_not_count() -> None:
    row = yes(asked(quorum=2))
    assert row.counting(lambda operator: operator != "did:key:a").votes == ()
    approved = yes(asked())
    assert approved.counting(lambda _: False) == approved  # a decided approval is not recounted


def test_vote_for_another_subject_does_not_count() -> None:
    with pytest.raises(ApprovalRefused, match="is for a different action"):
        asked().voted("did:key:a", approves=True, subject=WRONG, now_ms=START_MS)
    with pytest.raises(ApprovalRefused, match="is for a different action"):
        yes(asked()).used(subject=WRONG, now_ms=START_MS)


@pytest.mark.parametrize("state", [s for s in ApprovalState if s is not ApprovalState.PENDING])
def test_decided_approval_is_final(state: ApprovalState) -> None:
    row = replace(asked(), state=state)
    for vote in (yes, no):
        with pytest.raises(ApprovalClosed):
            vote(row, "did:key:b")
    if state is not ApprovalState.APPROVED:
        assert row.withdrawn("late", now_ms=START_MS) == row
        assert row.at(END_MS) == row
        with pytest.raises(ApprovalClosed):
            row.used(subject=row.subject.hash, now_ms=START_MS)


# Floods of requests


def test_backoff_after_a_denial_doubles() -> None:
    denied: list[int] = []
    now_ms = START_MS
    for number in range(12):
        denied.append(now_ms)
        pause_ms = min(PAUSE_MS << number, PAUSE_MS_MAX)
        assert question_limit(denied_ms=denied, now_ms=now_ms + pause_ms - 1) is not None
        assert question_limit(denied_ms=denied, now_ms=now_ms + pause_ms) is None
        now_ms += 1
    assert question_limit(denied_ms=denied, now_ms=now_ms + MEMORY_MS) is None


# Encoding


def test_largest_possible_approval_fits_the_record_limit() -> None:
    long = "\U0001f600" * 3_000
    fields = [RiskRatedField(f"{number}" + "f" * 90, Tier.HIGH, 40) for number in range(24)]
    large = subject(
        agent=long,
        agent_did=long,
        module_cid=long,
        capability=Capability.HTTP_FETCH,
        function=long,
        originator=long,
        chain=(long,) * 4,
        secret_names=tuple(f"{number}{long}" for number in range(16)),
        price=long,
        payee=long,
        body_hash=bytes(32),
    )
    row = asked(subject=large, summary=long, target=long, risk=Risk.of(fields), quorum=9)
    for number in range(8):
        row = row.voted(
            f"did:key:{number:056}", approves=True, subject=large.hash, now_ms=START_MS, note=long
        )
    row = row.withdrawn(long, now_ms=START_MS)
    assert len(row.encode()) < RECORD_BYTES_MAX * 3 // 4
    assert Approval.decode(row.encode()) == row


def test_purged_request_keeps_none_of_its_values_and_still_decodes() -> None:
    row = asked(request=b"secret", summary="POST secret", target="https://a.org/secret")
    purged = row.withdrawn("erased", now_ms=START_MS).without_content().encode()
    assert b"secret" not in purged
    assert Approval.decode(purged).is_cut


def test_shortened_request_of_an_earlier_release_cannot_be_approved() -> None:
    cut = replace(asked(request=b"x" * 5_000), shown=b"x" * 4_096)
    row = Approval.decode(cut.encode())
    assert (row, row.is_cut) == (cut, True)
    with pytest.raises(ApprovalRefused, match="shows only part"):
        yes(row)
    no = row.voted("did:key:a", approves=False, subject=row.subject.hash, now_ms=START_MS)
    assert no.state is ApprovalState.DENIED


@given(st.binary(max_size=300))
def test_approval_decode_round_trips_or_rejects_arbitrary_bytes(data: bytes) -> None:
    with contextlib.suppress(MalformedApproval):
        assert Approval.decode(data).encode() == data


@given(st.data())
def test_approval_read_notices_one_changed_byte(data: st.DataObject) -> None:
    row = yes(asked())
    spoilt = bytearray(row.encode())
    place = data.draw(st.integers(0, len(spoilt) - 1))
    spoilt[place] ^= data.draw(st.integers(1, 255))
    with contextlib.suppress(MalformedApproval):
        assert Approval.decode(bytes(spoilt)) != row


@pytest.mark.parametrize(
    "wrong",
    [
        {"id": "apr-1"},
        {"shown": b"more than there is" * 1_000, "request_bytes": 18_000},
        {"request_bytes": 1},
        {"shown": b"another", "request_bytes": 7},
        {"quorum": 0},
        {"quorum": 10},
        {"expires_ms": START_MS},
        {"votes": (Vote("did:key:a", approves=True, at_ms=1),) * 2},
        {"state": ApprovalState.DENIED},
        {"state": ApprovalState.DENIED, "votes": (Vote("did:key:a", approves=True, at_ms=1),)},
        {"state": ApprovalState.APPROVED},
        {"state": ApprovalState.USED, "votes": (Vote("did:key:a", approves=False, at_ms=1),)},
        {"task_id": "text"},
    ],
)
def test_approval_read_refuses_impossible_values(wrong: dict[str, object]) -> None:
    with pytest.raises(MalformedApproval):
        Approval.decode(replace(asked(), **wrong).encode())  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (4, "text"),
        (14, "undecided"),
        (7, [["field", "odd", 1]]),
        (7, [["field", "high"]]),
        (7, [["f", "low", 1]] * 25),
        (7, "low"),
        (15, [["did:key:a", 1, 1, ""]]),
        (15, ["vote"]),
        (2, b""),
    ],
)
def test_approval_decode_rejects_invalid_field(key: int, value: object) -> None:
    fields: Any = cbor.loads(asked().encode())
    fields[key] = value
    with pytest.raises(MalformedApproval):
        Approval.decode(cbor.dumps(fields))


class ApprovalMachine(RuleBasedStateMachine):
    """Operators vote in any order, guests use approvals, and the clock jumps both ways.

    The oracle records the votes and each use. It has no notion of states.
    """

    rows = Bundle("rows")

    def __init__(self) -> None:
        super().__init__()
        self.wall_ms = START_MS
        self.high_ms = START_MS
        self.count = 0
        self.now: dict[str, Approval] = {}
        self.said_yes: dict[str, set[str]] = {}
        self.said_no: set[str] = set()
        self.uses: dict[str, int] = {}
        self.history: dict[str, list[ApprovalState]] = {}

    def _put(self, row: Approval) -> None:
        self.now[row.id] = row
        seen = self.history.setdefault(row.id, [])
        if not seen or seen[-1] is not row.state:
            seen.append(row.state)

    @rule(target=rows, quorum=st.integers(1, 3), timeout_s=st.integers(1, 60))
    def ask(self, quorum: int, timeout_s: int) -> str:
        self.count += 1
        id = f"apr-{self.count:016x}"
        start = question(number=self.count, quorum=quorum, timeout_s=timeout_s)
        self._put(Approval.asked(id, start, now_ms=self.high_ms))
        self.said_yes[id] = set()
        return id

    @rule(id=rows, who=st.sampled_from(OPERATORS), approves=st.booleans(), about=st.booleans())
    def vote(self, id: str, who: str, *, approves: bool, about: bool) -> None:
        row = self.now[id]
        try:
            after = row.voted(
                who,
                approves=approves,
                subject=row.subject.hash if about else WRONG,
                now_ms=self.high_ms,
            )
        except ApprovalRefused:
            return
        assert about, "a vote about something else counts for nothing"
        assert self.high_ms < row.expires_ms, "a vote at its end is late"
        if approves:
            assert who not in self.said_yes[id], "each operator has one vote"
            self.said_yes[id].add(who)
        else:
            self.said_no.add(id)
            self.said_yes[id].discard(who)
        self._put(after)

    @rule(id=rows, about=st.booleans())
    def use(self, id: str, *, about: bool) -> None:
        row = self.now[id]
        try:
            after = row.used(subject=row.subject.hash if about else WRONG, now_ms=self.high_ms)
        except ApprovalRefused:
            return
        assert about
        assert self.high_ms < row.expires_ms, "a use at its end is late"
        assert len(self.said_yes[id]) >= row.quorum, "used with too few who said yes"
        assert id not in self.said_no, "used though somebody said no"
        self.uses[id] = self.uses.get(id, 0) + 1
        self._put(after)
        with pytest.raises(ApprovalClosed):
            after.used(subject=after.subject.hash, now_ms=self.high_ms)

    @rule(id=rows)
    def withdraw(self, id: str) -> None:
        self._put(self.now[id].withdrawn("gone", now_ms=self.high_ms))

    @rule(ms=st.integers(-100_000, 100_000))
    def turn_the_clock(self, ms: int) -> None:
        self.wall_ms += ms
        self.high_ms = max(self.high_ms, self.wall_ms)
        for id in list(self.now):
            self._put(self.now[id].at(self.high_ms))

    @rule(id=rows)
    def restart(self, id: str) -> None:
        self._put(Approval.decode(self.now[id].encode()))

    @invariant()
    def used_at_most_once(self) -> None:
        assert all(count == 1 for count in self.uses.values())

    @invariant()
    def any_no_denies(self) -> None:
        for id in self.said_no:
            assert self.now[id].state is ApprovalState.DENIED

    @invariant()
    def approved_only_by_a_quorum_of_distinct_operators(self) -> None:
        for id, row in self.now.items():
            if row.state in {ApprovalState.APPROVED, ApprovalState.USED}:
                assert len(self.said_yes[id]) >= row.quorum

    @invariant()
    def nothing_open_outlives_its_end(self) -> None:
        for row in self.now.values():
            assert not (row.at(self.high_ms).is_open and self.high_ms >= row.expires_ms)

    @invariant()
    def nothing_leads_back(self) -> None:
        for states in self.history.values():
            assert len(set(states)) == len(states)
            closed = [s for s in states if s not in {ApprovalState.PENDING, ApprovalState.APPROVED}]
            assert len(closed) <= 1
            assert not closed or states[-1] is closed[0]


TestApprovalMachine = pytest.mark.job("long")(ApprovalMachine.TestCase)


def test_approval_keeps_the_hash_of_its_subject() -> None:
    assert asked().subject.hash == SUBJECT.hash


def test_unknown_state_raises_instead_of_approving() -> None:
    with pytest.raises(AssertionError):
        _ = replace(asked(), state="fine").decision


def test_second_yes_of_one_operator_does_not_count() -> None:
    row = yes(asked(quorum=2))
    assert row.state is ApprovalState.PENDING
    with pytest.raises(ApprovalRefused, match="has already approved"):
        yes(row)
    assert yes(row, "did:key:b").state is ApprovalState.APPROVED


def test_vote_never_moves_changed_time_backward() -> None:
    row = yes(asked(quorum=2), now_ms=START_MS + 500)
    assert yes(row, "did:key:b", now_ms=START_MS).changed_ms == START_MS + 500


def test_expired_denials_do_not_extend_the_backoff() -> None:
    recent = START_MS + MEMORY_MS
    denied = [*range(START_MS - 5, START_MS), recent]
    assert question_limit(denied_ms=denied, now_ms=recent + PAUSE_MS - 1) is not None
    assert question_limit(denied_ms=denied, now_ms=recent + PAUSE_MS) is None


@pytest.mark.parametrize(("timeout_s", "quorum"), [(1, 1), (TIMEOUT_S_MAX, QUORUM_MAX)])
def test_rule_accepts_its_smallest_and_largest_settings(timeout_s, quorum):
    rule = ApprovalRule("high", timeout_s, quorum)
    assert (rule.timeout_s, rule.quorum) == (timeout_s, quorum)


def test_rule_refuses_a_fractional_quorum():
    with pytest.raises(MalformedApproval):
        ApprovalRule(quorum=1.5)


def test_text_at_the_limit_is_not_shortened():
    assert bounded("a" * TEXT_BYTES_MAX) == "a" * TEXT_BYTES_MAX


def test_votes_of_entitled_operators_still_count():
    row = yes(asked(quorum=2))
    assert row.counting(lambda _: True) == row


def test_change_of_state_is_dated():
    assert asked().withdrawn("gone", now_ms=START_MS + 7).changed_ms == START_MS + 7


def test_approval_with_exactly_its_quorum_is_valid():
    approved = yes(asked())
    approved.check()
    assert (approved.state, len(approved.votes)) == (ApprovalState.APPROVED, approved.quorum)


def test_denial_is_forgotten_exactly_after_the_memory_period():
    now_ms = START_MS + MEMORY_MS
    assert question_limit(denied_ms=[START_MS, now_ms - PAUSE_MS], now_ms=now_ms) is None
