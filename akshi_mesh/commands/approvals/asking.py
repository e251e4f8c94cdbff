"""Show a request inside a conversation, and let the user choose an "always" rule."""

import sys
from collections.abc import Callable, Sequence

from akshi_mesh.commands.approvals.lines import choice_prompt, chosen, request_lines, rule_lines
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
from akshi_mesh.features.approvals.wording import describe_briefly, describe_request
from akshi_mesh.presentation.escape import columns

EDITOR_COLUMNS = 72  # editor panels are narrow, and must not hide the end of a line


def print_request(info: ApprovalInfo) -> None:
    """Print a request in full, before the user answers it."""
    print(*request_lines(info, columns()), sep="\n", file=sys.stderr, flush=True)


def choose_rule(rules: Sequence[AlwaysRule], ask: Callable[[str], str | None]) -> AlwaysRule | None:
    """Print the available rules, and return the one that the user picks."""
    print(*rule_lines(rules, columns()), sep="\n", file=sys.stderr, flush=True)
    return chosen(rules, ask(choice_prompt(rules)) or "")


def describe(info: ApprovalInfo) -> tuple[str, list[str]]:
    """Return a one-sentence summary of a request, and its details as lines."""
    return describe_briefly(info).sentence, list(request_lines(info, EDITOR_COLUMNS))


def button_label(info: ApprovalInfo) -> str:
    """Return the label of the answer that approves a request."""
    return describe_request(info).button
