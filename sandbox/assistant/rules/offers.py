"""Offers: calls that a model wrote from the owner's words alone, and so need no approval.

After a task has read private or untrusted data, any call that it writes may carry that data. With
`ask_less`, the task can have the node send a *clean prompt*, which contains nothing that the task
has read or chosen. The calls in the reply are offers, and the task may make each of them once.
Spec: docs/spec/labels.md.
"""

import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from sandbox.rules.labels import OfferedCall, OfferPurpose

OFFERS_MAX: Final = 3  # per prompt; each one lets a hijacked task signal about one more bit
TEXT_CHARS_MAX: Final = 500  # the limit of both a question and a fact
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")  # JSON can spell one, but UTF-8 cannot


def offers_in(
    purpose: OfferPurpose, calls: Iterable[Mapping[str, str]], facts: Collection[str]
) -> list[OfferedCall]:
    """Return the offers among a model's tool `calls`, ignoring any that do not fit `purpose`.

    `facts` are the ordinary facts that the prompt contained. An offer to make one of them private
    is dropped, because the task could use it to alter the turn's other clean prompt. A fact that is
    offered as both ordinary and private is private.

    >>> call = {"name": "research", "arguments": '{"question": " Is it  open? "}'}
    >>> [offer.text for offer in offers_in(OfferPurpose.RESEARCH, [call, call], [])]
    ['Is it open?']
    """
    found: dict[str, OfferedCall] = {}
    for call in calls:
        offer = _offer_in(purpose, call)
        if offer is not None and (offer.is_private or offer.text not in found):
            found[offer.text] = offer
    usable = [offer for offer in found.values() if not (offer.is_private and offer.text in facts)]
    return usable[:OFFERS_MAX]


def _offer_in(purpose: OfferPurpose, call: Mapping[str, str]) -> OfferedCall | None:
    try:
        arguments: Any = json.loads(call["arguments"])
    except ValueError, RecursionError:
        return None
    if call["name"] != purpose or not isinstance(arguments, dict):
        return None
    is_fact = purpose is OfferPurpose.REMEMBER
    text = arguments.get("fact" if is_fact else "question")
    if not isinstance(text, str):
        return None
    text = " ".join(text.split())
    # Small models write "true" for true, so only a clear false makes a fact ordinary.
    is_private = is_fact and arguments.get("private") not in (None, False, "false")
    is_valid = 0 < len(text) <= TEXT_CHARS_MAX and not _SURROGATE.search(text)
    return OfferedCall(purpose, text, is_private) if is_valid else None
