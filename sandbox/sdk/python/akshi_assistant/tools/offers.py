"""Before a call that needs approval, tell the model about similar calls that need none.

Once a task has read private or untrusted data, text that its model writes may need approval. The
node can instead prepare a call from the user's own message alone, which is called an *offer*. See
docs/spec/labels.md.
"""

import json

from akshi_assistant.node import ask_node
from akshi_values import Json

_ONE_OFFER = (
    "Nothing was done yet: your call needs the user's approval. This call needs none:\n{offers}\n"
    "It was written without files or earlier answers. Make it, with exactly that text, if it "
    "omits nothing that you need. Otherwise repeat your call, and the user is asked."
)
_SEVERAL_OFFERS = (
    "Nothing was done yet: your call needs the user's approval. These calls need none:\n{offers}\n"
    "They were written without files or earlier answers. Make each one, with exactly that text, "
    "if it omits nothing that you need. Otherwise repeat your call, and the user is asked."
)
_DUPLICATE = "Not called: you have just made this very call. Use its result."


class Offers:
    """One task's offers for the tool `name`, which is `research` or `remember`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._shown_in: int | None = None  # the reply whose results showed the offers
        self._used: list[Json] = []  # the offers that a call matched before they were shown

    def instead_of(self, call: Json, reply: int, arguments: Json | None = None) -> str:
        """Return a tool result that lists the offers instead of making a call, or "" to make it.

        This implements `Tool.intercept`. Offers are shown for only one of the model's replies. If
        the model repeats its call in a later reply, the call is made, and the user is asked.

        Args:
            call: The call, in the form that the node's `would-ask` takes.
            reply: The number of the model's reply that made the call.
            arguments: The call's arguments, or None if it is a call to another tool, such as a
                `read_page` that `research` could replace.
        """
        if self._shown_in is not None and self._shown_in != reply:
            # In the previous reply, one call may have been shown an offer that another call then
            # made. The model now follows that advice, which would make the same call twice.
            is_duplicate = reply == self._shown_in + 1 and arguments in self._used
            return _DUPLICATE if is_duplicate else ""
        if not ask_node("would-ask", json.dumps(call)):
            return ""
        # The node still lists the offers that other calls in this reply are about to make.
        unused = ask_node("offers", self._name, purpose="get offers") or ()
        offers = [offer for offer in unused if offer not in self._used]
        if arguments is not None and arguments in offers:
            self._used.append(arguments)  # the call equals an offer, so it needs no approval
            return ""
        if arguments is not None and arguments.get("private"):
            # Never suggest storing a private fact as an ordinary fact.
            offers = [offer for offer in offers if offer.get("private")]
        if not offers:
            return ""
        self._shown_in = reply
        lines = "\n".join(
            f"{self._name} {json.dumps(offer, ensure_ascii=False)}" for offer in offers
        )
        template = _ONE_OFFER if len(offers) == 1 else _SEVERAL_OFFERS
        return template.format(offers=lines)
