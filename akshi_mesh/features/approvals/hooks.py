"""Check the stored approvals for `fsck`, and show the open ones for `status` and `chat`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from akshi_mesh.cli.session import Session
    from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
    from sync.storage.database import Database

EDITOR_COLUMNS = 72  # editor panels are narrow, and must not hide the end of a line


def check(database: Database) -> list[str]:
    from akshi_mesh.features.approvals.store import ApprovalStore

    return ApprovalStore(database).check()


def print_open(session: Session) -> None:
    from akshi_mesh.features.approvals.commands import list_approvals

    list_approvals(session)


def print_request(info: ApprovalInfo) -> None:
    from akshi_mesh.features.approvals.lines import request_lines
    from akshi_mesh.presentation.escape import columns

    print(*request_lines(info, columns()), sep="\n", file=sys.stderr, flush=True)


def choose_rule(rules: Sequence[AlwaysRule], ask: Callable[[str], str | None]) -> AlwaysRule | None:
    from akshi_mesh.features.approvals.lines import choice_prompt, chosen, rule_lines
    from akshi_mesh.presentation.escape import columns

    print(*rule_lines(rules, columns()), sep="\n", file=sys.stderr, flush=True)
    return chosen(rules, ask(choice_prompt(rules)) or "")


def describe(info: ApprovalInfo) -> tuple[str, list[str]]:
    from akshi_mesh.features.approvals.lines import request_lines
    from akshi_mesh.features.approvals.wording import describe_briefly

    return describe_briefly(info).sentence, list(request_lines(info, EDITOR_COLUMNS))


def button_label(info: ApprovalInfo) -> str:
    from akshi_mesh.features.approvals.wording import describe_request

    return describe_request(info).button
