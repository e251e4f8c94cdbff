"""Read the token counts in the events of any provider. Impossible counts are ignored."""

from dataclasses import dataclass
from typing import Any, Final

TOKENS_MAX: Final = 10**9


@dataclass(slots=True)
class TokenCounts:
    """The latest counts of an answer; None where the provider gave no credible one.

    Attributes:
        tokens_in: of the whole prompt.
        tokens_out: of the answer, with the model's thinking.
        cached: the part of `tokens_in` that the provider has read from its cache.
        written: the part of `tokens_in` that it has written to its cache.
    """

    tokens_in: int | None = None
    tokens_out: int | None = None
    cached: int = 0
    written: int = 0

    def feed(self, event: dict[str, Any], *, has_text: bool) -> None:
        """Take the counts of `event`, if it has any. Ignore a count of 0 that follows a text."""
        if event.get("done") is True or "embeddings" in event:  # Ollama
            self._take(event.get("prompt_eval_count"), event.get("eval_count"))
        for holder in (event, event.get("message"), event.get("response")):
            usage = _table(_table(holder).get("usage"))
            if "input_tokens_details" in usage:
                self._feed_openai(usage, "input", "output")
            elif usage.keys() & {"prompt_tokens", "completion_tokens", "total_tokens"}:
                self._feed_openai(usage, "prompt", "completion")
            elif usage:
                self._feed_anthropic(usage)
        if has_text and not self.tokens_out:
            self.tokens_out = None

    def _feed_openai(self, usage: dict[str, Any], read: str, wrote: str) -> None:
        details = _table(usage.get(f"{read}_tokens_details"))
        self._take(
            usage.get(f"{read}_tokens"),
            usage.get(f"{wrote}_tokens"),
            details.get("cached_tokens") or usage.get("prompt_cache_hit_tokens"),  # DeepSeek
            details.get("cache_write_tokens"),
        )
        total = _plausible(usage.get("total_tokens"))
        if total is not None and self.tokens_in is not None and self.tokens_out is not None:
            # Gemini and xAI count the thinking only in the total.
            self.tokens_out = max(self.tokens_out, total - self.tokens_in)

    def _feed_anthropic(self, usage: dict[str, Any]) -> None:
        """Its `input_tokens` are without the cache. Later events may leave out any of the three."""
        if usage.get("input_tokens") is None:
            self.tokens_out = _plausible(usage.get("output_tokens"))
            return
        cached = _count_or(usage.get("cache_read_input_tokens"), self.cached)
        written = _count_or(usage.get("cache_creation_input_tokens"), self.written)
        fresh = _plausible(usage["input_tokens"])
        total = None if fresh is None else fresh + cached + written
        self._take(total, usage.get("output_tokens"), cached, written)

    def _take(
        self, tokens_in: object, tokens_out: object, cached: object = 0, written: object = 0
    ) -> None:
        self.tokens_in, self.tokens_out = _plausible(tokens_in), _plausible(tokens_out)
        self.cached, self.written = _count_or(cached, 0), _count_or(written, 0)
        if self.cached + self.written > (self.tokens_in or 0):
            self.cached = self.written = 0


def _table(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _count_or(count: object, default: int) -> int:
    found = _plausible(count)
    return default if found is None else found


def _plausible(count: object) -> int | None:
    return count if type(count) is int and 0 <= count <= TOKENS_MAX else None
