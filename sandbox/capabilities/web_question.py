"""The rules for a message to a *web agent*: a local agent with `world = "web"`.

A web agent holds nothing private, so it reads any page without approval. Whatever it is told may
therefore reach any website, and a message to it is judged like a GET. Once the message is allowed,
the subtask starts without the sender's private sources. Only a short text qualifies, because a
person must be able to review everything that is declassified. Spec: docs/spec/labels.md.
"""

import hashlib
import json
import textwrap
from typing import Final

from sandbox.capabilities.base import CallContext
from sandbox.capabilities.confirmations import QUOTE_CHARS_MAX
from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.labels import THE_WEB, Egress, OfferedCall, OfferPurpose, Reach

QUESTION_CHARS_MAX: Final = 500  # short enough to review in an approval request on a phone


def is_web_agent(context: CallContext, node: str, agent: str) -> bool:
    """Return whether `agent` is a web agent on this node. `node` is a DID or a pool."""
    labels = context.ports.labels
    spec = labels.spec_of(agent) if labels is not None and node == context.me else None
    return spec is not None and spec.world == "web"


def question_in(parts_json: str) -> str:
    """Return the text of a message to a web agent.

    Raises:
        ActFailed: The message is not one short line of text.
    """
    match json.loads(parts_json):
        case [{"text": str(text), **others}] if not others and _is_short_line(text):
            return text
    raise ActFailed(
        FaultCode.INVALID,
        f"a web agent takes one line of 1 to {QUESTION_CHARS_MAX} characters, with single spaces "
        "and without files, data or metadata",
    )


def _is_short_line(text: str) -> bool:
    # Runs of spaces are hard to see in an approval request, and could encode data.
    return 0 < len(text) <= QUESTION_CHARS_MAX and text == " ".join(text.split())


def exact_rule(agent: str, question: str) -> str:
    """Return the only [agents.labels] allow rule that covers this question to a web agent."""
    digest = hashlib.sha256(question.encode(errors="surrogatepass")).hexdigest()
    return f"send self/{agent} exactly sha256:{digest}"


def confirm_if_offered(context: CallContext, question: str) -> None:
    """Show the owner a question that was sent as an offer, and so may omit what a file said."""
    ports = context.ports
    offer = OfferedCall(OfferPurpose.RESEARCH, question)
    is_offered = ports.offers and ports.offers.is_used_by(context.task.id, offer, context.number)
    if is_offered and ports.confirmations:
        # Words stay whole, because a secret that is cut in half would not be redacted.
        quotes = textwrap.wrap(
            question, QUOTE_CHARS_MAX, break_long_words=False, break_on_hyphens=False
        )
        for index, quote in enumerate(quotes):
            sentence = "Continued:" if index else "Asked the web:"
            ports.confirmations.confirm(context.task, sentence, quote)


def egress_of(agent: str, parts_json: str) -> Egress:
    """Return where a message to the web agent `agent` goes. Raises ActFailed."""
    # Without `values`, a word that the user typed is not exempt: its choice could carry data.
    question = question_in(parts_json)
    rule = exact_rule(agent, question)
    offer = OfferedCall(OfferPurpose.RESEARCH, question)
    return Egress(Reach.LOOKS, THE_WEB, (rule,), is_reading=True, offer=offer)
