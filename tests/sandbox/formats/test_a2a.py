"""A2A as other implementations write it: both versions, any card URL, any response shape."""

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sandbox.errors import read_guest_error
from sandbox.formats import guest_json
from sandbox.formats.a2a import answer, protocol, v0_3
from sandbox.formats.a2a.answer import answer_of, failure_of
from sandbox.formats.a2a.card import card_urls, endpoint_of, interface_in
from sandbox.formats.a2a.profile import DESCRIPTION_CHARS_MAX, Profile
from sandbox.formats.a2a.protocol import REST, RPC, WRONG_SHAPE
from sync.tasks.states import TaskState

KEYS = "task message status state parts text data file role kind artifacts history name skills url"
ANY = st.recursive(
    st.none() | st.integers(0, 1) | st.text(max_size=3),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(st.sampled_from(KEYS.split()), inner, max_size=4)
    ),
    max_leaves=12,
)
CARD = "/.well-known/agent-card.json"


def texts(*pieces):
    return [{"text": piece} for piece in pieces]


def task(*artifacts, said=(), history=()):
    status = {"state": protocol.COMPLETED, "message": {"parts": list(said)}}
    return {"task": {"status": status, "artifacts": list(artifacts), "history": list(history)}}


def test_a2a_states_and_limits_match_the_node():
    states = {protocol.COMPLETED, protocol.REJECTED, protocol.INPUT_REQUIRED}
    assert states | protocol.RUNNING | protocol.FAILED == set(TaskState)
    assert [protocol.word_of(state) for state in TaskState] == [state.word for state in TaskState]
    assert answer.PARTS_MAX == guest_json.PARTS_MAX


@pytest.mark.parametrize(
    ("state", "metadata", "code"),
    [
        ("REJECTED", {}, "rejected"),
        ("REJECTED", {"inDoubt": True}, "unknown"),
        ("CANCELED", {"inDoubt": True}, "unknown"),
        ("UNSPECIFIED", {}, "unknown"),
        ("FAILED", {"inDoubt": False}, "guest-error"),
        ("AUTH_REQUIRED", None, "guest-error"),
    ],
)
def test_failure_has_the_code_of_its_outcome(state, metadata, code):
    status = {"state": f"TASK_STATE_{state}", "message": {"parts": texts("akshi:unknown: no")}}
    found, why = read_guest_error(failure_of({"status": status, "metadata": metadata}))
    assert (found, why.endswith("akshi:unknown: no")) == (code, True)


@settings(max_examples=25, derandomize=True)
@given(st.lists(st.text("ab \n", max_size=3), min_size=1, max_size=200))
def test_artifact_text_chunks_are_concatenated_unchanged(pieces):
    parts = [{"text": piece, "metadata": {"number": at}} for at, piece in enumerate(pieces)]
    (part,) = answer_of(task({"parts": parts}))
    assert part["text"] == "".join(pieces)


@pytest.mark.parametrize("pieces", [["Hel", "lo ", "wor", "ld."], ["字"] * 500])
def test_chunks_sent_as_separate_artifacts_are_joined(pieces):
    assert answer_of(task(*({"parts": texts(piece)} for piece in pieces))) == texts("".join(pieces))


def test_complete_or_named_artifacts_stay_separate():
    assert answer_of(task({"parts": texts("One.")}, {"parts": texts("Two.")})) == texts(
        "One.", "Two."
    )
    named = ({"name": name, "parts": texts(f"{name} ")} for name in "ab")
    kept = [{"text": f"{name} ", "metadata": {answer.ARTIFACT_NAME: name}} for name in "ab"]
    assert answer_of(task(*named)) == kept


def test_excess_parts_are_merged_by_kind():
    parts = [part for at in range(70) for part in ({"text": "a "}, {"data": at})]
    assert answer_of(task({"parts": parts})) == [{"text": "a " * 70}, {"data": list(range(70))}]


def test_answer_has_the_status_message_once_and_falls_back_to_history():
    data = {"data": {"degrees": 3}}
    assert answer_of(task({"parts": [data]}, said=texts("Cold."))) == [*texts("Cold."), data]
    assert answer_of(task({"parts": texts("Cold.")}, said=texts("Done"))) == texts("Cold.", "Done")
    assert len(answer_of(task({"name": "a", "parts": texts("Cold.")}, said=texts("Cold.\n")))) == 1
    asked, told = ({"role": role, "parts": texts(role)} for role in ("ROLE_USER", "ROLE_AGENT"))
    assert answer_of(task(history=[asked, told])) == texts("ROLE_AGENT")
    assert answer_of(task(history=[told, asked])) == texts("")


@pytest.mark.parametrize(
    ("configured", "found_at", "named", "asked"),
    [
        ("https://a.org", "", "http://localhost:8000/rpc", "https://a.org/rpc"),
        ("https://a.org", "", "http://[::]:8000/", "https://a.org/"),
        ("https://a.org/x/", "/x", "rpc", "https://a.org/x/rpc"),
        ("https://a.org/x", "", "https://a.org/other", "https://a.org/x"),
        ("https://a.org", "", "https://b.org/", "https://b.org/"),  # which the gate refuses
        (f"https://a.org/x{CARD}", "/x", "https://a.org/rpc", "https://a.org/rpc"),
    ],
)
def test_card_endpoint_is_resolved_against_the_configured_url(configured, found_at, named, asked):
    card_url = f"https://a.org{found_at}{CARD}"
    assert card_url in card_urls(configured)
    assert endpoint_of(named, card_url=card_url, configured=configured) == asked


def test_version_1_is_preferred_and_0_3_needs_json_rpc():
    new = {"url": "/new", "protocolBinding": REST, "protocolVersion": "1.0"}
    card = {"url": "/old", "supportedInterfaces": [new]}
    assert interface_in(card, (RPC, REST)).url == "/new"
    assert interface_in(card, (RPC,)).version == "0.3"
    assert interface_in({"url": "/", "preferredTransport": REST}, (RPC, REST)) is None


@pytest.mark.parametrize("state", TaskState)
def test_task_round_trips_through_version_0_3(state):
    parts = [{"text": ""}, {"data": [1]}, {"data": {}}, {"raw": "AA==", "filename": "a"}]
    status = {"state": state.value, "message": {"role": "ROLE_AGENT", "parts": parts}}
    new = {"task": {"id": "1", "contextId": "c", "status": status, "artifacts": [{"parts": parts}]}}
    assert v0_3.new_result("SendMessage", v0_3.old_result("SendMessage", new)) == new


@settings(max_examples=100, derandomize=True)
@given(ANY)
def test_arbitrary_json_parses_or_raises_a_shape_error(value):
    Profile.read({"description": value, "skills": value})
    for read in (answer_of, failure_of, lambda card: interface_in(card, (RPC,))):
        with suppress(*WRONG_SHAPE):
            read(value)
    for method in v0_3.OLD_METHODS:
        for translate in (v0_3.new_params, v0_3.new_result):
            with suppress(*WRONG_SHAPE):
                translate(method, value)


def test_a_profile_is_bounded_and_has_no_control_characters():
    profile = Profile.read(
        {"description": "\x1b[2J\ud800" + "a" * 9_999, "skills": [{"id": "a"}] * 99}
    )
    assert profile.description.startswith("[2J a")
    assert (len(profile.description), len(profile.skills)) == (DESCRIPTION_CHARS_MAX, 32)


def test_drop_thoughts_covers_every_holder_of_parts_but_not_data():
    thought = {"text": "Hmm.", "metadata": {"adk_thought": True}}
    kept = [{"text": "42", "metadata": {"adk_thought": False}}, {"data": {"parts": [thought]}}]

    def events(parts):
        status = {"message": {"parts": parts}}
        task = {"status": status, "artifacts": [{"parts": parts}], "history": [{"parts": parts}]}
        return [
            {"task": task},
            {"message": {"parts": parts}},
            {"statusUpdate": {"status": {"message": {"parts": parts}}}},
            {"artifactUpdate": {"artifact": {"parts": parts}}},
        ]

    for event, expected in zip(events([thought, *kept]), events(kept), strict=True):
        answer.drop_thoughts(event)
        assert event == expected
