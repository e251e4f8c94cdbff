"""Compute and compare embeddings for semantic search."""

import math
import struct
from collections.abc import Sequence
from itertools import combinations
from operator import mul

import akshi

from sandbox.builtin.documents.query import sentences_of

MODEL = "vectors"  # the node's alias for its embedding model
TEXTS_MAX = 16  # per call
CHARS_MAX = 2_000
SENTENCES_MAX = 5 * TEXTS_MAX  # per question
_SENTENCE_CHARS_MIN = 20
_SENTENCES_OF_TEXT_MAX = 24
# The cosine similarity of unrelated text ranges from 0 to 0.75, depending on the model.
_UNRELATED = (
    "How long must rice be boiled?",
    "The committee postponed its vote on the budget until the spring.",
    "A glacier moves a few centimetres each day.",
    "She plays the second violin in an orchestra.",
    "Restart the router if the light stays red.",
    "Who painted the ceiling of that chapel?",
)


def vectors_of(texts: Sequence[str]) -> list[bytes]:
    """Return an int8-quantized embedding for each string. Raises Fault."""
    found = akshi.inference.embed([text[:CHARS_MAX] for text in texts], model=MODEL)
    return list(map(_quantised, found))


def _quantised(vector: Sequence[float]) -> bytes:
    factor = 127 / (max(map(abs, vector), default=0.0) or 1.0)
    if not all(map(math.isfinite, vector)) or not any(vector):
        raise akshi.Fault("invalid", "the model returned an embedding that is zero or not finite")
    return struct.pack(f"{len(vector)}b", *[round(value * factor) for value in vector])


def cosine(first: bytes, second: bytes) -> float:
    one, two = (memoryview(vector).cast("b").tolist() for vector in (first, second))
    return float(sum(map(mul, one, two, strict=False)) / (math.hypot(*one) * math.hypot(*two)))


def by_sentence(asked: bytes, texts: Sequence[str]) -> dict[str, float]:
    """Score each of `texts` by the cosine similarity of its best sentence to a question.

    `asked` is the question's embedding. This finds passages that cover several topics, whose
    overall embedding is not close to any one topic. Texts with a single sentence are omitted, and
    only about SENTENCES_MAX sentences are compared in total. Raises Fault.
    """
    parts = [(text, part) for text in texts if (some := _sentences(text))[1:] for part in some]
    found: dict[str, float] = {}
    for at in range(0, min(len(parts), SENTENCES_MAX), TEXTS_MAX):
        wholes, sentences = zip(*parts[at : at + TEXTS_MAX], strict=True)
        for text, vector in zip(wholes, vectors_of(sentences), strict=True):
            found[text] = max(found.get(text, -1.0), cosine(asked, vector))
    return found


def _sentences(text: str) -> list[str]:
    """Split text into sentences, merging each short sentence with the next."""
    least = max(_SENTENCE_CHARS_MIN, len(text) // _SENTENCES_OF_TEXT_MAX)
    parts: list[str] = []
    for sentence in sentences_of(text):
        if parts and len(parts[-1]) < least:
            parts[-1] += f" {sentence}"
        else:
            parts.append(sentence)
    return parts


def baseline() -> float:
    """Return the model's mean cosine similarity for unrelated sentences. Raises Fault."""
    cosines = [cosine(*pair) for pair in combinations(vectors_of(_UNRELATED), 2)]
    return min(max(sum(cosines) / len(cosines), 0.0), 0.95)
