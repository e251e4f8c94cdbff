"""The form in which a message part states its origin, and the rule for the origin `voice`."""

import pytest

from sandbox.rules.labels import MEMORY, SPEECH, Egress, Label, LabelRules, Reach, objection
from sandbox.rules.origins import (
    OWNER,
    VOICE,
    VOICE_NOTE,
    origin_of,
    spoken_in,
    typed_in,
    with_origin,
)


def test_origin_has_the_specified_form():
    part = with_origin({"text": "x"}, "owner")
    assert part == {"text": "x", "metadata": {"akshi": {"origin": "owner"}}}
    assert origin_of(part) == "owner"


def test_unknown_origin_leaves_the_part_unchanged():
    assert with_origin({"text": "x"}, "") == {"text": "x"}


@pytest.mark.parametrize("metadata", [None, "owner", {"akshi": []}, {"akshi": {"origin": 1}}])
def test_malformed_metadata_states_no_origin(metadata):
    assert origin_of({"text": "x", "metadata": metadata}) == ""


def test_owners_speech_needs_approval_only_to_change_memory():
    heard = Label.from_outside(SPEECH)
    assert objection(LabelRules(), heard, Egress(Reach.CHANGES, MEMORY)).outside == (SPEECH,)
    assert objection(LabelRules(), heard, Egress(Reach.SENDS, "https://a.example")) is None


def test_text_with_an_origin_was_not_typed():
    assert typed_in([{"text": "typed"}, with_origin({"text": "quoted"}, OWNER)]) == "typed\n"


def test_file_with_the_name_of_a_voice_note_is_speech_only_with_that_origin():
    part = {"text": "hello", "filename": VOICE_NOTE}
    assert spoken_in([part, with_origin(part, OWNER), with_origin(part, VOICE)]) == "hello\n"
