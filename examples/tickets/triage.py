"""Assign a support ticket to a team, and decide whether it is urgent."""

from dataclasses import dataclass
from typing import Literal

import akshi

BILLING_WORDS = ("invoice", "refund", "charged")


@dataclass
class Ticket:
    subject: str
    users: int = 1  # how many people are affected


@dataclass
class Triage:
    team: Literal["billing", "support"]
    urgent: bool


@akshi.typed
def answer(ticket: Ticket) -> Triage:
    is_billing = any(word in ticket.subject.lower() for word in BILLING_WORDS)
    return Triage("billing" if is_billing else "support", urgent=ticket.users >= 10)
