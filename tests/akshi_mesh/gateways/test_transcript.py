"""Any request body from a chat client is parsed as a transcript, or rejected."""

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.gateways.continuation import message_id_of
from akshi_mesh.gateways.transcript import Transcript
from sandbox.errors import MalformedInput

KINDS = ["text", "image_url", "input_image", "file", "input_file", "input_audio", "document"]
KEYS = [*KINDS, "type", "url", "file_data", "filename", "source", "data", "format", "media_type"]
VALUES = st.recursive(
    st.none() | st.integers() | st.sampled_from([*KINDS, "", "data:a/b;base64,AA", "https://x"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(KEYS), inner),
    max_leaves=6,
)
PARTS = st.builds(
    lambda kind, value: {"type": kind, kind: value, "source": value}, st.sampled_from(KINDS), VALUES
)
MESSAGES = st.fixed_dictionaries(
    {
        "role": st.sampled_from(["user", "user", "assistant", "system", "tool", []]),
        "content": VALUES | st.lists(PARTS, max_size=2),
    }
)


@pytest.mark.job("long")
@settings(max_examples=100, derandomize=True)
@given(st.lists(MESSAGES, max_size=4), st.sampled_from(["system", "text", "tool_choice"]), VALUES)
def test_any_body_is_read_or_refused(messages, key, value):
    for body in ({"messages": messages}, {"input": messages, "tools": [1], key: value}):
        with suppress(MalformedInput):
            transcript = Transcript.read(body)
            assert transcript.new
            assert len(transcript.history) == len(transcript.earlier)
            assert len(message_id_of(transcript)) <= 128
