"""The decisions of `sync/journal/tree`, without engines. These tests take every branch."""

from dataclasses import dataclass, field, replace
from itertools import pairwise

import pytest

from sync.journal.entry import SIZE_MAX, EntryPlace
from sync.journal.tree import cuts
from sync.journal.tree.cuts import AdoptedCut, CutsInForce, standing_of
from sync.journal.tree.links import Role, TreeLinks
from sync.journal.tree.policy import TreePolicy, TreeState
from sync.journal.tree.rules import (
    ADOPTED,
    IGNORED,
    REFUSED,
    ClaimOutcome,
    ClaimVerdict,
    Fate,
    PeerWord,
    Sides,
    Target,
    fate_of,
    is_destroyed_at_once,
    judge,
)
from sync.journal.tree.rulings import (
    EntryErasure,
    MoveConsent,
    MoveDone,
    Naming,
    NodeCut,
    Retirement,
)
from tests.sync.journal_mesh import OpenPolicy

ME, TOP, DEPOT, LAPTOP, OTHER = (bytes([number]) * 32 for number in range(1, 6))
AT = EntryPlace(b"r" * 16, 0)
ENTRY = EntryPlace(b"e" * 16, 7)
BELOW = PeerWord(DEPOT, Role.DOWNSTREAM, DEPOT, AT, may_write=True, is_eraser=False)
ERASER = replace(BELOW, is_eraser=True)
RULINGS = [EntryErasure(ENTRY), Retirement("r"), Naming(OTHER, "x"), NodeCut(OTHER, {})]


@dataclass
class Known:
    """DEPOT is a downstream, and LAPTOP is behind it."""

    entry: Target | None = None
    me: bytes = ME
    has_room: bool = True
    is_obeyed: bool = False
    has_moved: bool = False
    brought: list = field(default_factory=list)

    def is_behind(self, node, peer):
        return peer == DEPOT and node in (DEPOT, LAPTOP)

    def has_brought(self, peer, subject):
        return peer == DEPOT and subject in self.brought

    def knows(self, node):
        return node != TOP

    def may_name(self, signer, node, peer):
        return (signer, node, peer) == (DEPOT, LAPTOP, DEPOT)

    def has_room_for(self, cut, signer, peer):
        return self.has_room

    def precedes_move(self, word, subject):
        return self.has_moved

    def may_move(self, consent, signer):
        return consent.old == signer

    def has_room_for_move(self, signer, peer):
        return self.has_room

    def target(self, place):
        return self.entry if place == ENTRY else None

    def has_obeyed(self, signer, place):
        return self.is_obeyed


def written_by(node, record=None, **more):
    return Known(Target(node, node, True, record, **more))


def refused_until(node):
    return ClaimVerdict(ClaimOutcome.REFUSED, node)


def test_a_move_counts_from_below_if_its_signer_is_entitled_even_on_a_reader():
    consent = MoveConsent(LAPTOP, 1, DEPOT, OTHER, {})
    reader = replace(BELOW, may_write=False)
    assert judge(consent, reader, Known()) == ADOPTED
    assert judge(MoveDone(OTHER, 1, "x"), reader, Known()) == ADOPTED
    assert judge(consent, BELOW, Known(has_room=False)) == REFUSED
    for signer in (LAPTOP, OTHER):
        verdict = judge(consent, replace(BELOW, signer=signer), Known())
        assert verdict == (ClaimOutcome.IGNORED, signer)


def test_only_its_author_rules_on_a_plain_entry_from_before_a_move():
    known = replace(written_by(LAPTOP), has_moved=True)
    for ruling in (EntryErasure(ENTRY), NodeCut(LAPTOP, {})):
        assert judge(ruling, BELOW, known) == refused_until(LAPTOP)
    by_author = replace(BELOW, signer=LAPTOP)
    assert judge(EntryErasure(ENTRY), by_author, known) == ADOPTED
    patched = replace(written_by(LAPTOP, "r"), has_moved=True)
    assert judge(EntryErasure(ENTRY), by_author, patched) == refused_until(LAPTOP)


# --- whose word counts ----------------------------------------------------------------------------


@pytest.mark.parametrize("ruling", RULINGS)
def test_own_and_upstream_words_count_and_a_distant_word_does_not(ruling):
    verdicts = [
        judge(ruling, replace(BELOW, role=role), Known())
        for role in (Role.SELF, Role.UPSTREAM, Role.DISTANT)
    ]
    assert verdicts == [ADOPTED, ADOPTED, IGNORED]


@pytest.mark.parametrize("role", Role)
def test_no_word_removes_this_node(role):
    verdict = judge(NodeCut(ME, {}), replace(BELOW, role=role), Known())
    assert verdict == (REFUSED if role is Role.DOWNSTREAM else IGNORED)


def test_an_equal_gains_nothing_from_the_tree():
    word = replace(BELOW, role=Role.EQUAL)
    waiting = ClaimVerdict(ClaimOutcome.WAITING, ENTRY)
    assert [judge(ruling, word, Known()) for ruling in RULINGS] == [waiting, *[IGNORED] * 3]
    word = replace(word, is_eraser=True)
    verdicts = [judge(ruling, word, Known(is_obeyed=True)) for ruling in RULINGS]
    assert verdicts == [ADOPTED, ADOPTED, IGNORED, IGNORED]


def test_a_downstream_names_only_what_it_may_claim():
    assert judge(Naming(LAPTOP, "x"), BELOW, Known()) == ADOPTED
    assert judge(Naming(OTHER, "x"), BELOW, Known()) == ClaimVerdict(ClaimOutcome.IGNORED, OTHER)
    assert judge(Naming(LAPTOP, "x", is_above=True), BELOW, Known()) == IGNORED
    stranger = replace(BELOW, signer=OTHER)
    assert judge(Naming(LAPTOP, "x"), stranger, Known()) == ClaimVerdict(
        ClaimOutcome.IGNORED, OTHER
    )


def test_only_the_names_of_a_reader_count():
    rulings = [Naming(LAPTOP, "x"), NodeCut(LAPTOP, {}), EntryErasure(ENTRY), Retirement("r")]
    word = replace(ERASER, may_write=False)
    verdicts = [judge(ruling, word, written_by(LAPTOP)) for ruling in rulings]
    assert verdicts == [ADOPTED, IGNORED, REFUSED, REFUSED]


def test_a_downstream_speaks_only_for_signers_behind_it():
    word = replace(BELOW, signer=OTHER)
    known = written_by(LAPTOP)
    assert judge(EntryErasure(ENTRY), word, known) == refused_until(OTHER)
    assert judge(EntryErasure(ENTRY), word, replace(known, brought=[AT])) == ADOPTED


def test_a_downstream_cuts_only_nodes_behind_it():
    assert judge(NodeCut(LAPTOP, {}), BELOW, Known()) == ADOPTED
    assert judge(NodeCut(LAPTOP, {}), BELOW, Known(has_room=False)) == REFUSED
    assert judge(NodeCut(DEPOT, {}), BELOW, Known()) == REFUSED
    assert judge(NodeCut(OTHER, {}), BELOW, Known()) == refused_until(OTHER)
    assert judge(NodeCut(TOP, {}), BELOW, Known()) == ClaimVerdict(ClaimOutcome.WAITING, TOP)
    assert judge(NodeCut(OTHER, {}), BELOW, Known(brought=[NodeCut(OTHER, {})])) == ADOPTED


@pytest.mark.parametrize(
    ("known", "verdict"),
    [
        (Known(), ClaimVerdict(ClaimOutcome.WAITING, ENTRY)),
        (written_by(LAPTOP), ADOPTED),
        (written_by(LAPTOP, "r"), ADOPTED),
        (written_by(DEPOT), ADOPTED),
        (written_by(DEPOT, "r"), REFUSED),
        (Known(Target(OTHER, DEPOT, True, "r")), REFUSED),  # its agent wrote it
        (Known(Target(DEPOT, LAPTOP, True, "r")), REFUSED),  # it poses as an agent
        (written_by(OTHER), refused_until(OTHER)),
        (written_by(OTHER, "r"), refused_until(OTHER)),
        (Known(Target(OTHER, OTHER, is_known=False)), refused_until(OTHER)),
        (replace(written_by(OTHER), brought=[ENTRY]), ADOPTED),
    ],
)
def test_a_downstream_erases_only_behind_it_and_never_its_own_patches(known, verdict):
    assert judge(EntryErasure(ENTRY), BELOW, known) == verdict
    assert judge(EntryErasure(ENTRY, "r"), BELOW, known) == verdict
    assert judge(EntryErasure(ENTRY), ERASER, known) == verdict


@pytest.mark.parametrize(
    ("known", "is_adopted"),
    [
        (written_by(OTHER, "r"), True),
        (written_by(DEPOT, "r"), True),
        (Known(Target(OTHER, OTHER, is_known=False)), True),
        (written_by(OTHER, "another"), False),
        (written_by(OTHER, "r", is_delete=True), False),
        (written_by(OTHER), False),
    ],
)
def test_an_eraser_erases_the_patches_of_the_record_that_it_names(known, is_adopted):
    assert (judge(EntryErasure(ENTRY, "r"), ERASER, known) == ADOPTED) == is_adopted


def test_only_an_eraser_retires_an_id():
    assert [judge(Retirement("r"), word, Known()) for word in (ERASER, BELOW)] == [ADOPTED, REFUSED]


# --- destruction ----------------------------------------------------------------------------------

FROM_ABOVE = Sides(
    TOP,
    ME,
    TOP,
    is_signer_below=False,
    is_same_branch=False,
    is_author_above=False,
    has_consent=False,
    has_limited_consent=False,
)
FROM_BELOW = replace(FROM_ABOVE, signer=DEPOT, is_signer_below=True)


@pytest.mark.parametrize(
    ("sides", "fate"),
    [
        (FROM_ABOVE, Fate.BY_OWNER),
        (replace(FROM_ABOVE, has_consent=True), Fate.AFTER_UNDO),
        (replace(FROM_ABOVE, is_author_above=True), Fate.AFTER_UNDO),
        (replace(FROM_ABOVE, has_limited_consent=True), Fate.AFTER_UNDO_WITHIN_LIMIT),
        (replace(FROM_ABOVE, has_limited_consent=True, is_author_above=True), Fate.AFTER_UNDO),
        (replace(FROM_BELOW, has_limited_consent=True), Fate.BY_OWNER),
        (replace(FROM_ABOVE, signer=ME), Fate.AFTER_UNDO),
        (replace(FROM_BELOW, is_same_branch=True), Fate.AFTER_UNDO),
        (replace(FROM_BELOW, has_consent=True, is_author_above=True), Fate.BY_OWNER),
    ],
)
def test_nobody_destroys_what_it_did_not_bring_without_consent(sides, fate):
    assert fate_of(sides) is fate


@pytest.mark.parametrize(
    ("sides", "node", "record", "is_at_once"),
    [
        (FROM_BELOW, DEPOT, None, True),
        (FROM_BELOW, DEPOT, "r", False),
        (FROM_BELOW, LAPTOP, None, False),
        (FROM_ABOVE, ME, "r", False),
        (replace(FROM_ABOVE, has_consent=True), ME, "r", True),
        (replace(FROM_ABOVE, has_consent=True, signer=OTHER), ME, "r", False),
    ],
)
def test_what_skips_the_bin(sides, node, record, is_at_once):
    assert is_destroyed_at_once(sides, Target(node, node, True, record)) == is_at_once


# --- cuts -----------------------------------------------------------------------------------------


def signed(signer, seq, cut, *, order=0):
    """Return a cut at the index `seq` of the one erasure log of `signer`."""
    return AdoptedCut(EntryPlace(signer[:16], seq), signer, seq, order, cut)


def in_force(*parts):
    by_node = standing_of(parts).by_node
    return {adopted.place for of_node in by_node.values() for adopted in of_node}


def test_a_cut_covers_what_it_does_not_list():
    standing = standing_of([signed(DEPOT, 0, NodeCut(LAPTOP, {ENTRY.log: 7}))])
    assert standing.counts(LAPTOP, EntryPlace(ENTRY.log, 6))
    assert standing.counts(OTHER, ENTRY)
    assert not standing.counts(LAPTOP, ENTRY)
    assert not standing.counts(LAPTOP, AT)
    assert standing.decider([OTHER, LAPTOP], ENTRY, 0) == DEPOT
    sizes = [standing.kept(LAPTOP, ENTRY.log), standing.kept(LAPTOP, AT.log)]
    assert [*sizes, standing.kept(OTHER, AT.log)] == [7, 0, SIZE_MAX]


def test_of_several_cuts_the_shortest_prefix_is_kept():
    parts = [
        signed(key, 0, NodeCut(LAPTOP, {ENTRY.log: size})) for key, size in ((TOP, 7), (DEPOT, 3))
    ]
    assert standing_of(parts).kept(LAPTOP, ENTRY.log) == 3


def test_a_request_hides_by_date_until_it_is_answered():
    request = signed(TOP, 0, NodeCut(LAPTOP, {ENTRY.log: 7}, after_ms=100))
    standing = standing_of([request])
    assert standing.requests() == [request]
    assert [standing.decider([LAPTOP], ENTRY, at) for at in (None, 100, 101)] == [None, None, TOP]
    assert standing.decider([LAPTOP], EntryPlace(ENTRY.log, 6), 101) is None
    answered = standing_of([request, signed(DEPOT, 0, NodeCut(LAPTOP, {}, request.place))])
    assert (answered.requests(), answered.decider([LAPTOP], ENTRY, 0)) == ([], TOP)
    assert answered.changed_nodes(standing) == CutsInForce().changed_nodes(standing) == [LAPTOP]
    assert standing.changed_nodes(standing_of([request])) == []


def test_a_request_covers_no_ruling_and_a_cut_of_another_node_does_not_answer_it():
    request = signed(TOP, 0, NodeCut(DEPOT, {}, after_ms=0))
    cut = signed(DEPOT, 0, NodeCut(LAPTOP, {}, request.place))
    assert in_force(request, cut) == {request.place, cut.place}


def test_an_answer_is_cut_with_its_request_and_the_earlier_cut_returns():
    earlier = signed(DEPOT, 0, NodeCut(LAPTOP, {ENTRY.log: 9}))
    request = signed(TOP, 0, NodeCut(LAPTOP, {}, after_ms=0))
    answer = signed(DEPOT, 1, NodeCut(LAPTOP, {}, request.place))
    puppet = signed(DEPOT, 2, NodeCut(OTHER, {}, answer.place))
    assert in_force(earlier, request, answer, puppet) == {answer.place, puppet.place}
    of_top = signed(DEPOT, 3, NodeCut(TOP, {}))
    assert in_force(earlier, request, answer, puppet, of_top) == {earlier.place, of_top.place}


def test_an_answer_stays_until_the_corrected_request_is_answered():
    first, second = (signed(TOP, seq, NodeCut(LAPTOP, {}, after_ms=seq)) for seq in range(2))
    answer = signed(DEPOT, 0, NodeCut(LAPTOP, {}, first.place))
    assert in_force(first, answer, second) == {answer.place, second.place}


def test_a_later_cut_replaces_the_earlier_one_and_those_that_belong_to_it():
    first = signed(DEPOT, 0, NodeCut(LAPTOP, {}))
    puppet = signed(DEPOT, 1, NodeCut(OTHER, {}, first.place))
    second = signed(DEPOT, 2, NodeCut(LAPTOP, {ENTRY.log: 9}))
    of_another = signed(TOP, 0, NodeCut(LAPTOP, {}))
    assert in_force(second, first, puppet, of_another) == {second.place, of_another.place}


@pytest.mark.parametrize("after_ms", [None, 0], ids=["cut", "request"])
def test_a_cut_cannot_be_blamed_on_the_signer_of_an_unrelated_cause(after_ms):
    unrelated = signed(TOP, 0, NodeCut(OTHER, {}, after_ms=after_ms))
    blaming = signed(DEPOT, 0, NodeCut(LAPTOP, {}, unrelated.place))
    assert standing_of([unrelated, blaming]).decider([LAPTOP], ENTRY, 0) == DEPOT


def test_a_cut_that_names_another_cut_of_its_key_neither_ends_it_nor_blames_its_signer():
    honest = signed(TOP, 0, NodeCut(LAPTOP, {ENTRY.log: 9}))
    posing = signed(DEPOT, 0, NodeCut(LAPTOP, {ENTRY.log: 7}, honest.place))
    assert in_force(honest, posing) == {honest.place, posing.place}
    assert standing_of([honest, posing]).decider([LAPTOP], ENTRY, 0) == DEPOT


def test_a_cut_with_a_longer_chain_of_causes_than_any_honest_one_does_not_count():
    chain = [signed(DEPOT, 0, NodeCut(LAPTOP, {}))]
    for seq, key in enumerate((OTHER, TOP, ME), 1):
        chain.append(signed(DEPOT, seq, NodeCut(key, {}, chain[-1].place)))
    assert in_force(*chain) == {cut.place for cut in chain[:3]}


def test_a_thief_cannot_lift_an_earlier_cut():
    honest, lifted = (signed(DEPOT, seq, NodeCut(LAPTOP, {})) for seq in range(2))
    of_thief = signed(TOP, 0, NodeCut(DEPOT, {DEPOT[:16]: 1}))
    assert in_force(honest, lifted, of_thief) == {honest.place, of_thief.place}


@pytest.mark.parametrize("order", [-1, 1])
def test_of_two_cuts_that_cover_each_other_the_later_one_wins(order):
    first = signed(TOP, 0, NodeCut(DEPOT, {}))
    second = signed(DEPOT, 0, NodeCut(TOP, {}), order=order)
    assert in_force(first, second) == {(second if order > 0 else first).place}


def test_a_cut_does_not_cover_itself():
    own = signed(DEPOT, 0, NodeCut(DEPOT, {}))
    assert in_force(own) == {own.place}


def test_a_cut_that_covers_its_own_place_keeps_the_cuts_that_belong_to_it():
    own = signed(DEPOT, 1, NodeCut(DEPOT, {}))
    belonging = signed(TOP, 0, NodeCut(OTHER, {}, own.place))
    covered = signed(DEPOT, 0, NodeCut(LAPTOP, {}), order=1)
    assert in_force(own, belonging, covered) == {own.place, belonging.place}


@pytest.mark.parametrize("cause", [AT, EntryPlace(DEPOT[:16], 0)], ids=["unknown", "itself"])
def test_a_cut_does_not_count_without_a_first_cause(cause):
    assert not in_force(signed(DEPOT, 0, NodeCut(LAPTOP, {}, cause)))


def test_a_long_chain_of_cuts_takes_bounded_rounds_and_keeps_its_first(monkeypatch):
    keys = [number.to_bytes(2) * 16 for number in range(500)]
    chain = [signed(key, 0, NodeCut(cut, {})) for key, cut in pairwise(keys)]
    rounds = []
    survivors = cuts._survivors
    monkeypatch.setattr(cuts, "_survivors", lambda *args: rounds.append(1) or survivors(*args))
    found = in_force(*chain)
    assert [cut.place in found for cut in chain[:4]] == [True, False, True, False]
    assert len(rounds) == 2 * cuts.ROUNDS_MAX
    rounds.clear()
    assert in_force(chain[0]) == {chain[0].place}
    assert len(rounds) == 2  # the estimates agree at once


def test_the_parts_of_a_cut_count_only_together():
    first = signed(DEPOT, 4, NodeCut(LAPTOP, {AT.log: 1}, part=1, parts=2))
    second = signed(DEPOT, 5, NodeCut(LAPTOP, {ENTRY.log: 8}, part=2, parts=2))
    assert not in_force(first)
    assert not in_force(first, signed(DEPOT, 6, second.cut))
    standing = standing_of([second, first])
    assert [standing.kept(LAPTOP, log) for log in (AT.log, ENTRY.log)] == [1, 8]


# --- the policy -----------------------------------------------------------------------------------

LINKS = TreeLinks(TOP, frozenset([DEPOT]), frozenset([TOP, DEPOT, OTHER]))
STATE = TreeState("notes", LINKS, is_active=True, invited=LINKS.downstreams)


def policy_of(state=STATE, *, thin=(), **owner):
    return TreePolicy(OpenPolicy(**owner), lambda _: state, lambda: thin)


def relays(policy):
    return [peer for peer in (TOP, DEPOT, OTHER) if policy.takes_all_writers(peer, "notes")]


def test_a_tree_link_carries_all_writers_except_up_from_a_reader_or_down_to_a_thin_node():
    assert relays(policy_of()) == [TOP, DEPOT]
    assert relays(policy_of(strangers={DEPOT})) == [TOP]
    assert relays(policy_of(thin=["notes"])) == [DEPOT]


def test_everyone_below_a_reader_is_a_reader():
    policy = policy_of(replace(STATE, is_read_only=True))
    assert relays(policy) == [TOP]
    assert [policy.author_admitted("notes", key) for key in (TOP, DEPOT)] == [True, False]
    assert [policy.is_barred("notes", key) for key in (TOP, DEPOT)] == [False, True]


def test_a_removed_node_neither_reads_nor_erases():
    standing = standing_of([signed(TOP, 0, NodeCut(OTHER, {}, after_ms=0))])
    policy = policy_of(replace(STATE, standing=standing, former=frozenset([LAPTOP])))
    assert [policy.may_sync(key, "notes") for key in (TOP, OTHER)] == [True, False]
    assert [policy.may_erase("notes", key, is_member=True) for key in (TOP, OTHER)] == [True, False]
    assert [policy.is_barred("notes", key) for key in (OTHER, LAPTOP)] == [False, True]


def test_a_tree_never_overrides_the_owners_refusal():
    policy = policy_of(barred={(TOP, "notes")}, blocked={TOP}, sponsors={DEPOT: TOP})
    assert not policy.may_sync(TOP, "notes")
    assert not policy.may_erase("notes", TOP, is_member=True)
    assert policy.is_barred("notes", TOP)
    assert (policy.sponsor_of(DEPOT), policy.mesh_journals()) == (TOP, {"notes"})


def test_links_know_their_neighbors():
    top = replace(LINKS, upstream=None)
    assert (LINKS.neighbors, top.neighbors) == ({TOP, DEPOT}, {DEPOT})
    assert not top.may_upstream_destroy
    assert [links.is_tree for links in (top, TreeLinks(TOP), TreeLinks())] == [True, True, False]
