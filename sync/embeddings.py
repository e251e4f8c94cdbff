"""The interface of a text embedding model, and the built-in model, which needs no training."""

import math
import re
import struct
import unicodedata
import zlib
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Final, Protocol

# Longer text is truncated before embedding; 2,000 characters cost 3 ms (measured).
TEXT_CHARS_MAX: Final = 2_000
DIMENSION: Final = 512
_WORD: Final = re.compile(r"\w+")
_PIECES = (3, 4, 5)
_PAIR = 0.5
_FULL_CHARS = 6  # a word this long has the full weight
_FACTOR = 0x9E3779B1  # golden ratio: spreads consecutive values of crc32
# Hashing a word's n-grams is the largest cost of an embedding, and most words in a text are common.
_WORDS_CACHED = 8_192  # about 4 MB
_CACHED_CHARS_MAX = 16
# A slot is a dimension and a sign. Cached words share these tuples, which saves memory.
_Slot = tuple[int, float]
_SLOTS = [[(dimension, sign) for dimension in range(DIMENSION)] for sign in (-1.0, 1.0)]
# Adding this to a small float rounds it as `round` does, and leaves the integer in the low bits.
_ROUNDER = 1.5 * 2**52


class Embedder(Protocol):
    """A text embedding model. Embeddings from different models are not comparable."""

    @property
    def model(self) -> str:
        """An identifier that changes whenever the model's embeddings would change."""

    def embed(self, texts: Sequence[str]) -> list[bytes]:
        """Return a fixed-length embedding for each string, encoded by `quantised`.

        This may block.
        """


class HashingEmbedder:
    """The built-in, language-independent embedder, based on feature hashing.

    It hashes words and character n-grams into 512 dimensions, so inflections and misspellings still
    match: "replicate" finds "replication". Matching synonyms needs a trained model (the
    `embeddings` extra). The output is stable across machines and releases.

        words        weight 1, or less for short words
        word pairs   weight 0.5
        n-grams      3, 4 and 5 characters of `^word$`, together weighing as much as the word

    A feature's hash selects a dimension and a sign, and its weight is scaled by the logarithm of
    its count. The random signs make collisions cancel out on average (Weinberger et al., "Feature
    Hashing for Large Scale Multitask Learning", 2009).
    """

    model = f"hashing-1-{DIMENSION}"

    def embed(self, texts: Sequence[str]) -> list[bytes]:
        return [quantised(_vector(text[:TEXT_CHARS_MAX])) for text in texts]


def quantised(vector: Sequence[float]) -> bytes:
    """Quantize `vector` to signed bytes, preserving its direction. A zero vector stays zero.

    This uses a quarter of the space, and changes angles by less than 0.003 in our measurements.
    """
    largest = max(map(abs, vector), default=0.0) or 1.0
    rounded = [value / largest * 127.0 + _ROUNDER for value in vector]
    return struct.pack(f"<{len(rounded)}d", *rounded)[::8]


def _vector(text: str) -> list[float]:
    """Sum the features of `text`. Stored embeddings depend on the order of the additions."""
    vector = [0.0] * DIMENSION
    words = _WORD.findall(unicodedata.normalize("NFKC", text).casefold())
    for word, count in Counter(words).items():
        features_of = _cached_word_features if len(word) <= _CACHED_CHARS_MAX else _word_features
        (dimension, sign), weight, pieces, piece_weight = features_of(word, count)
        vector[dimension] += sign * weight
        for dimension, sign in pieces:
            vector[dimension] += sign * piece_weight
    pairs = Counter([f"b{first} {second}" for first, second in pairwise(words)])
    for (dimension, sign), count in zip(_slots(pairs), pairs.values(), strict=True):
        vector[dimension] += sign * (_PAIR if count == 1 else _PAIR * (1 + math.log(count)))
    return vector


def _word_features(word: str, count: int) -> tuple[_Slot, float, tuple[_Slot, ...], float]:
    """Return the slot and weight of a word that occurs `count` times, and of its n-grams."""
    weight = (1 + math.log(count)) * min(1.0, len(word) / _FULL_CHARS)
    marked = f"^{word}$"
    pieces = ["p" + marked[at : at + n] for n in _PIECES for at in range(len(marked) - n + 1)]
    slots = _slots([f"w{word}", *pieces])
    # Scale the n-grams so that their combined L2 norm equals the word's weight.
    return slots[0], weight, tuple(slots[1:]), weight / math.sqrt(len(pieces))


_cached_word_features = lru_cache(_WORDS_CACHED)(_word_features)


def _slots(features: Iterable[str]) -> list[_Slot]:
    hashes = [crc * _FACTOR for crc in map(zlib.crc32, map(str.encode, features))]
    return [_SLOTS[mixed >> 31 & 1][mixed >> 8 & DIMENSION - 1] for mixed in hashes]
