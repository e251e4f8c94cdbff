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
_NGRAM_LENGTHS = (3, 4, 5)
_PAIR_WEIGHT = 0.5
_FULL_WEIGHT_CHARS = 6  # shorter words, such as "of", say less about a text
_GOLDEN_RATIO = 0x9E3779B1  # a multiplier that spreads the CRCs of similar strings
# Hashing a word's n-grams is the largest cost of an embedding, and most words in a text are common.
_WORDS_CACHED = 8_192  # about 4 MB
_CACHED_CHARS_MAX = 16
# A slot is a dimension and a sign. Cached words share these tuples, which saves memory.
_Slot = tuple[int, float]
_SLOTS = [[(dimension, sign) for dimension in range(DIMENSION)] for sign in (-1.0, 1.0)]
# A double of this size has no bits for a fraction. Adding it to a small float therefore rounds that
# float as `round` does, and leaves the result in the lowest byte, in two's complement.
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
    # Every eighth byte is a double's lowest. This is faster than calling `round` on each value.
    return struct.pack(f"<{len(rounded)}d", *rounded)[::8]


def _vector(text: str) -> list[float]:
    """Sum the features of `text`.

    The order of the additions affects the rounding, so changing it needs a new `model` name.
    A prefix keeps the kinds of features apart: "w" for words, "p" for n-grams and "b" for pairs.
    """
    vector = [0.0] * DIMENSION
    words = _WORD.findall(unicodedata.normalize("NFKC", text).casefold())
    for word, count in Counter(words).items():
        features_of = _cached_word_features if len(word) <= _CACHED_CHARS_MAX else _word_features
        (dimension, sign), weight, ngram_slots, ngram_weight = features_of(word, count)
        vector[dimension] += sign * weight
        for dimension, sign in ngram_slots:
            vector[dimension] += sign * ngram_weight
    pairs = Counter([f"b{first} {second}" for first, second in pairwise(words)])
    for (dimension, sign), count in zip(_slots(pairs), pairs.values(), strict=True):
        weight = _PAIR_WEIGHT if count == 1 else _PAIR_WEIGHT * (1 + math.log(count))
        vector[dimension] += sign * weight
    return vector


def _word_features(word: str, count: int) -> tuple[_Slot, float, tuple[_Slot, ...], float]:
    """Return the slot and weight of a word that occurs `count` times, and of its n-grams."""
    weight = (1 + math.log(count)) * min(1.0, len(word) / _FULL_WEIGHT_CHARS)
    marked = f"^{word}$"
    ngrams = [
        "p" + marked[start : start + length]
        for length in _NGRAM_LENGTHS
        for start in range(len(marked) - length + 1)
    ]
    word_slot, *ngram_slots = _slots([f"w{word}", *ngrams])
    # Scale the n-grams so that their combined L2 norm equals the word's weight.
    return word_slot, weight, tuple(ngram_slots), weight / math.sqrt(len(ngrams))


_cached_word_features = lru_cache(_WORDS_CACHED)(_word_features)


def _slots(features: Iterable[str]) -> list[_Slot]:
    """Hash each feature. Bit 31 of the hash selects the sign, and bits 8 to 16 the dimension."""
    hashes = [crc * _GOLDEN_RATIO for crc in map(zlib.crc32, map(str.encode, features))]
    return [_SLOTS[(mixed >> 31) & 1][(mixed >> 8) % DIMENSION] for mixed in hashes]
