"""`trust remove --undo-after`: preview a removal, ask once, and report who has it."""

import datetime
import re
import shlex
import sys
import time
from collections.abc import Iterator
from typing import Any, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.config.time_text import past_ms
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.operations import UndoneWrites, WriterRemoval
from akshi_mesh.presentation import human
from sandbox.formats.hints import run_on

NAMED_MAX: Final = 10  # a thief can bring any number of authors
_ENTRY: Final = re.compile(r"[0-9a-fA-F]{32}|[0-9a-fA-F]{16,}:[0-9]+")


def remove_writer(session: Session, who: str, undo_after: str, *, yes: bool) -> None:
    limit = _parse_limit(undo_after)
    plan = session.call(operations.plan_removal, who, **limit)
    for line in _preview(plan, is_entry="entry" in limit):
        output.note(line)
    question = f"remove {plan.name} and undo this?"
    if not (yes or (sys.stdin.isatty() and click.confirm(question, err=True))):
        why = "nothing was changed, because the removal was not confirmed"
        raise Refused(why, hint="to remove the node without a question, add --yes")
    # By DID, because a name could mean another node by now.
    _report(session, session.call(operations.remove_writer, plan.did, **limit))


def _parse_limit(text: str) -> dict[str, Any]:
    if _ENTRY.fullmatch(text):
        return {"entry": text}
    now_ms = time.time_ns() // 1_000_000
    try:
        after_ms = past_ms(text, now_ms=now_ms)
    except UsageError:
        after_ms = None
    if after_ms is None or after_ms > now_ms:
        raise UsageError(
            f"invalid --undo-after {text[:40]!r}: expected a time in the past, such as "
            "2027-01-04T20:30 or 3h, or an entry's ID"
        )
    return {"after_ms": max(0, after_ms)}


def _preview(plan: WriterRemoval, *, is_entry: bool) -> Iterator[str]:
    if journals := [undone.journal for undone in plan.journals if undone.uses_dates]:
        yield (
            f"this node has no arrival times that old for {_listed(journals)}, as after a restore, "
            "so the dates that the writer chose stand in for them"
        )
    if journals := [
        undone.journal for undone in plan.journals if undone.is_everything and undone.entries
    ]:
        yield f"this precedes the first arrival, so all its entries in {_listed(journals)} go"
    if journals := [undone.journal for undone in plan.journals if undone.spares_earlier]:
        yield (
            f"what it wrote to {_listed(journals)} before it moved here stays; to undo that too, "
            "repeat this on a node above both of its inviters"
        )
    local = datetime.datetime.fromtimestamp(plan.after_ms // 1000, datetime.UTC).astimezone()
    when = f"that entry, dated {local}" if is_entry else str(local)
    yield f"to undo: what {plan.name} ({plan.did}) sent after {when}"
    yield from (f"{undone.journal}: {_counts(undone)}" for undone in plan.journals)
    if any(undone.is_request for undone in plan.journals):
        yield "its inviter may have more, and judges those by its own arrival times"


def _counts(undone: UndoneWrites) -> str:
    text = f"{human.plural(undone.entries, 'entry')}, {human.plural(undone.erasures, 'erasure')}"
    if authors := undone.new_authors:
        text += f", and {human.plural(len(authors), 'new author')}: {_listed(list(authors))}"
    return text


def _listed(names: list[str]) -> str:
    return ", ".join(names[:NAMED_MAX]) + (", …" if len(names) > NAMED_MAX else "")


def _report(session: Session, done: WriterRemoval) -> None:
    lines = [f"removed: {done.name}"]
    lines += [f"{undone.journal}: undid {_counts(undone)}" for undone in done.journals]
    lines += [f"{name}: has the ruling" for name in done.informed]
    lines += [f"{name}: is offline or busy, and gets it later" for name in done.waiting]
    session.answer(done, text=lines)
    if any(undone.is_request for undone in done.journals):
        output.note(
            "edits in journals that this node does not share are not undone; when its inviter has "
            "the ruling, that node suspends the key and asks its owner about them"
        )
    if done.outdated:
        output.note(
            f"{', '.join(done.outdated)}: release 0.12 suspends no key and asks nobody, so the key "
            "keeps its other journals and tasks there until that node is upgraded"
        )
    if done.informed or done.waiting:
        output.note("this node cannot see beyond its direct peers, or which releases run there")
    if done.equals:
        output.note(f"{_listed(list(done.equals))}: an equal waits for its owner's consent")
        for undone in done.journals:
            erase = f"akshi-node journal erase {shlex.quote(undone.journal)} --from {done.signer}"
            output.hint(f"{run_on('each equal')} {erase}")
    if done.device_name:
        output.note(f"{done.name} is still one of your devices, and the others still trust it")
        output.hint(f"akshi-node devices remove {shlex.quote(done.device_name)}")
    if done.member_name:
        output.note(f"{done.name} is still a member of its fleet, and keeps its other permissions")
        revoke = f"akshi-node fleet revoke {shlex.quote(done.member_name)}"
        output.hint(f"{run_on('the registrar')} {revoke}")
    output.note(f"if the time was wrong, repeat the command with {done.did} and another time")
