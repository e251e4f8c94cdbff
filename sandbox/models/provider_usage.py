"""Extract token counts and cost from any provider's events, ignoring implausible values.

Sources: OpenRouter's usage accounting and xAI's cost tracking documentation.
"""

import math
from dataclasses import dataclass
from typing import Any, Final

from sandbox.rules.budget import MICRO

TOKENS_MAX: Final = 10**9
USD_MAX: Final = 10**6
_TICKS_A_USD: Final = 10**10


@dataclass(slots=True)
class TokenCounts:
    """The latest usage reported for a response. Missing or implausible counts are None.

    Attributes:
        tokens_in: All input tokens.
        tokens_out: Output tokens, including reasoning.
        cached: The input tokens that were read from the cache.
        written: The input tokens that were written to the cache.
        stated_micro_usd: The cost that the provider reported, or 0.
        tier: The `service_tier` that the provider reported, or empty.
        geo: The `inference_geo` that Anthropic reported, such as "us", or empty.
    """

    tokens_in: int | None = None
    tokens_out: int | None = None
    cached: int = 0
    written: int = 0
    stated_micro_usd: int = 0
    tier: str = ""
    geo: str = ""

    def feed(self, event: dict[str, Any], *, has_text: bool) -> None:
        """Update the token counts from a provider's stream event.

        `has_text` means that the model has produced output, so a reported output count of 0 is
        treated as unknown.
        """
        if event.get("done") is True or "embeddings" in event:  # Ollama
            self._take(event.get("prompt_eval_count"), event.get("eval_count"))
        for holder in (event, event.get("message"), event.get("response")):
            usage = _table(_table(holder).get("usage"))
            self.stated_micro_usd = max(self.stated_micro_usd, _stated_micro_usd(usage))
            if isinstance(tier := _table(holder).get("service_tier"), str):
                self.tier = tier
            if isinstance(geo := usage.get("inference_geo"), str):
                self.geo = geo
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
        """Update the token counts from Anthropic's `usage` object, whose fields are all optional.

        Its `input_tokens` excludes cache reads and writes, so they are added to get the total.
        """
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
        self.tokens_in = _plausible(tokens_in)
        self.tokens_out = _plausible(tokens_out)
        self.cached = _count_or(cached, 0)
        self.written = _count_or(written, 0)
        if self.cached + self.written > (self.tokens_in or 0):
            self.cached = self.written = 0


def _stated_micro_usd(usage: dict[str, Any]) -> int:
    if not usage:
        return 0
    usd = _amount(usage.get("cost"))
    if usage.get("is_byok") is True:  # then `cost` is only the fee of the gateway
        usd += _amount(_table(usage.get("cost_details")).get("upstream_inference_cost"))
    usd = usd or _amount(usage.get("cost_in_usd_ticks"), _TICKS_A_USD)
    return math.ceil(round(usd * MICRO, 3))  # round away float error first


def _amount(value: Any, units_a_usd: int = 1) -> float:
    is_possible = type(value) in {int, float} and 0 <= value <= USD_MAX * units_a_usd
    return value / units_a_usd if is_possible else 0.0


def _table(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _count_or(count: object, default: int) -> int:
    found = _plausible(count)
    return default if found is None else found


def _plausible(count: object) -> int | None:
    return count if type(count) is int and 0 <= count <= TOKENS_MAX else None
