"""Extracting parts from a streamed body matches a JSON parser, at any chunk boundary."""

import base64
import json
from contextlib import suppress
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.client.requests import run_blocking
from akshi_mesh.gateways.a2a import large


def cut(text: str) -> list[bytes]:
    body = bytearray(text.encode())
    with patch.object(large, "PIECE_BYTES", 13):
        return [
            b"".join(large._decoded(body, content))
            for content in run_blocking(large._contents(body))
        ]


@given(st.text('ab"\\[{}:\nä😀u'), st.binary(), st.integers(950, 1_024), st.booleans())
def test_part_contents_are_extracted_and_decoded(
    text: str, raw: bytes, spaces: int, escapes: bool
) -> None:
    data = {"text": [text, {"raw": 1}]}
    encoded = base64.urlsafe_b64encode(raw).rstrip(b"=") if escapes else base64.b64encode(raw)
    parts = [{"text": text, "metadata": data}, {"raw": encoded.decode()}, {"data": data}]
    body = json.dumps({"message": {"parts": parts}, "parts": parts}, ensure_ascii=escapes)
    first, second, third = cut(" " * spaces + body)
    assert (first.decode(), second, json.loads(third)) == (text, raw, data)


@given(st.lists(st.sampled_from([*'"\\[]{}:,a=', '"text":', '"raw":"', '"data":', "\\ud83d"])))
def test_any_body_is_split_or_rejected(pieces: list[str]) -> None:
    with suppress(ValueError, BadRequest):
        cut('{"message":{"parts":[{' + "".join(pieces))
