"""Remove the codes that are meant for programs from the reason why a call failed.

A task and an audit record store that reason only as text, such as `FAULT-CODE: reason_code: why`.
"""

import re
from typing import Final

from sandbox.capabilities import DECLARATIONS
from sandbox.errors import FaultCode
from sandbox.rules import budget

# What follows these codes explains the refusal.
_REDUNDANT: Final = (
    *(code for code in FaultCode if "-" in code),
    *(budget.NO_BUDGET, budget.BUDGET_EXCEEDED, budget.PER_ACTION),
    *(budget.RAIL_NOT_ALLOWED, budget.KILL_SWITCH, "approval_timeout"),
)
_CODE: Final = re.compile(r'(?<![^\s"])([a-z_-]{1,40}): ')  # a peer's reason is in quotes
# These codes are English words too, so they only count at the start of a clause.
_WORD_CODE: Final = re.compile(r'(?:\A|(?<=: )|(?<= says "))(unknown|invalid|unavailable): ')
_CLAUSES: Final = {
    "unknown": "the outcome is unknown: ",
    "invalid": "the call was invalid: ",
    "unavailable": "",
}
_DENIED: Final = re.compile(r'(?<![^\s"])(?:approval-denied: (?:approval_denied)?|approval_denied)')
# The two forms of `MissingRight`, which name a capability or a section of the configuration.
_NO_CAPABILITY: Final = re.compile(r"\bagent (\S{1,64}) has no capability (\w{1,32})\b")
_NOT_LISTED: Final = re.compile(r" is not in \[agents\.\w{1,32}\] (allowed|writable) of agent ")
_TITLES: Final[dict[str, str]] = {name: item.title for name, item in DECLARATIONS.items()}
_LISTS: Final = {"allowed": " is not allowed for ", "writable": " is not writable for "}


def _no_permission(found: re.Match[str]) -> str:
    title = _TITLES.get(found[2])
    return f"{found[1]} lacks the permission “{title}”" if title else found[0]


def without_codes(why: str) -> str:
    """Return `why` without its codes.

    >>> without_codes("budget-exceeded: budget_exceeded: the budget is 1.00EUR a day")
    'the budget is 1.00EUR a day'
    """
    denied = "the request was denied"
    why = _DENIED.sub(lambda found: f"{denied}: " if found[0].endswith(" ") else denied, why)
    why = _CODE.sub(lambda found: "" if found[1] in _REDUNDANT else found[0], why)
    why = _NO_CAPABILITY.sub(_no_permission, why)
    why = _NOT_LISTED.sub(lambda found: _LISTS[found[1]], why)
    return _WORD_CODE.sub(lambda found: _CLAUSES[found[1]], why)
