"""A model's context window, output limit and image support, as reported by various servers.

Server responses can have any shape, so the parsers return what they find and never raise.
"""

import re
from dataclasses import dataclass
from typing import Any, Final, Self

CONTEXT_TOKENS_MAX: Final = 100_000_000
_NUM_CTX: Final = re.compile(r"^num_ctx +([0-9]{1,9})$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ModelTraits:
    """The model limits that the node advertises to a client.

    Attributes:
        context_tokens: The context window, for input and output combined.
        answer_tokens: The output limit that the client should request and reserve space for.
    """

    context_tokens: int
    answer_tokens: int
    takes_images: bool

    def written(self, name: str) -> dict[str, Any]:
        """Return the body of `GET /models/NAME`."""
        from sandbox.models.openai import written_model  # loads trio, which commands avoid

        return written_model(name) | {
            "context_window": self.context_tokens,
            "max_output_tokens": self.answer_tokens,
            "input_modalities": ["text", "image"] if self.takes_images else ["text"],
        }

    def shared_with(self, other: ModelTraits) -> ModelTraits:
        """Return the limits that are valid for both models."""
        return ModelTraits(
            min(self.context_tokens, other.context_tokens),
            min(self.answer_tokens, other.answer_tokens),
            self.takes_images and other.takes_images,
        )


@dataclass(frozen=True, slots=True)
class StatedTraits:
    """The model limits reported by one source. Unreported values are None."""

    context_tokens: int | None = None
    answer_tokens: int | None = None
    takes_images: bool | None = None

    def over(self, other: Self) -> StatedTraits:
        """Return these traits, with missing values filled in from `other`."""
        return StatedTraits(
            self.context_tokens or other.context_tokens,
            self.answer_tokens or other.answer_tokens,
            other.takes_images if self.takes_images is None else self.takes_images,
        )


def read_listing(body: object, model: str) -> StatedTraits:
    """Parse a `GET /models` response from Anthropic, OpenRouter, vLLM or llama.cpp.

    >>> read_listing({"data": [{"id": "m", "max_model_len": 8192}]}, "m")
    StatedTraits(context_tokens=8192, answer_tokens=None, takes_images=None)
    """
    entry = _entry(_at(body, "data"), "id", {model})
    keys = ("max_input_tokens", "context_length", "context_window", "max_model_len")
    limits = (_at(entry, "max_tokens"), _at(entry, "top_provider", "max_completion_tokens"))
    is_supported = _flag(_at(entry, "capabilities", "image_input", "supported"))
    has_images = _has(_at(entry, "architecture", "input_modalities"), "image")
    return StatedTraits(
        _count(*(_at(entry, key) for key in keys), _at(entry, "meta", "n_ctx")),
        _count(*limits),
        has_images if is_supported is None else is_supported,
    )


def is_llama_cpp(listing: object) -> bool:
    """Return whether a `GET /models` response came from llama.cpp, which also serves `/props`."""
    return _entry(_at(listing, "data"), "owned_by", {"llamacpp"}) is not None


def read_props(body: object) -> StatedTraits:
    """Parse llama.cpp's `GET /props` response, where `n_ctx` is the context size per slot."""
    context = _count(_at(body, "default_generation_settings", "n_ctx"))
    return StatedTraits(context, takes_images=_flag(_at(body, "modalities", "vision")))


def read_shown(body: object) -> StatedTraits:
    """Parse Ollama's `POST /api/show` response, using the model's `num_ctx` parameter."""
    parameters = _at(body, "parameters")
    found = _NUM_CTX.search(parameters) if isinstance(parameters, str) else None
    has_images = _has(_at(body, "capabilities"), "vision")
    return StatedTraits(_count(found and int(found[1])), takes_images=has_images)


def read_loaded(body: object, model: str) -> StatedTraits:
    """Parse Ollama's `GET /api/ps` response, which gives the context size of loaded models."""
    entry = _entry(_at(body, "models"), "name", {model, f"{model}:latest"})
    return StatedTraits(_count(_at(entry, "context_length")))


def _at(value: object, *keys: str) -> object:
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _entry(entries: object, key: str, names: set[str]) -> object:
    for entry in entries if isinstance(entries, list) else ():
        if isinstance(name := _at(entry, key), str) and name in names:
            return entry
    return None


def _count(*values: object) -> int | None:
    return next(
        (value for value in values if type(value) is int and 0 < value <= CONTEXT_TOKENS_MAX), None
    )


def _flag(value: object) -> bool | None:
    return value if isinstance(value, bool) else None


def _has(values: object, word: str) -> bool | None:
    return word in values if isinstance(values, list) else None
