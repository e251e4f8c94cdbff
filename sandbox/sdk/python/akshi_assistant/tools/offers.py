"""Before a call that needs approval, tell the model about similar calls that need none.

Once a task has read private or untrusted data, text that its model writes may need approval. The
node can instead prepare a call from the user's own message alone, which is called an *offer*. See
docs/spec/labels.md.
"""

import json

from akshi_assistant.node import ask_node
from akshi_values import Json

_HELD = (
    "Nothing was done yet: your call needs the user's approval. {} none:\n{}\n"
    "Make {}, with exactly that text, if it does the job. Otherwise repeat your call, and the user "
    "is asked."
)
_MADE = "Not called: you have just made this very call. Use its result."


class Offers:
    """One task's offers for the tool `name`, which is `research` or `remember`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._shown_in: int | None = None  # the reply whose results showed the offers
        self._made: list[Json] = []  # the offers that the model wrote without having seen them

    def instead_of(self, call: Json, reply: int, arguments: Json | None = None) -> str:
        """Return a tool result that lists the offers instead of making a call, or "" to make it.

        Offers are shown for only one of the model's replies, so repeating a call makes it.

        Args:
            call: The call, in the form that the node's `would-ask` takes.
            reply: The number of the model's reply that made the call.
            arguments: The call's arguments, if it is a call to this tool.
        """
        if self._shown_in is not None and self._shown_in != reply:
            # In the previous reply, one call may have been shown an offer that another call then
            # made. The model now follows that advice, which would make the same call twice.
            is_duplicate = reply == self._shown_in + 1 and arguments in self._made
            return _MADE if is_duplicate else ""
        if not ask_node("would-ask", json.dumps(call)):
            return ""
        # The node still lists the offers that other calls in this reply are about to make.
        unused = ask_node("offers", self._name, purpose="get offers") or ()
        offers = [offer for offer in unused if offer not in self._made]
        if arguments is not None and arguments in offers:
            self._made.append(arguments)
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
        if len(offers) == 1:
            return _HELD.format("This call needs", lines, "it")
        return _HELD.format("These calls need", lines, "each one")
