"""Suggest the narrowest rule that would allow a refused call, with a form to apply it locally.

The rule is the same command that the CLI suggests (see `sandbox/rules/remedies.py`). Local
suggestions come from the gate's audit records, never from a task's failure message, which the agent
controls.
"""

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Final
from urllib.parse import urlencode

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.features.task.operations import TaskInfo
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.gateways.dashboard.view import View, short_did
from akshi_mesh.gateways.dashboard.wording import capability
from akshi_mesh.storage.reason_texts import fleet_line_in, missing_right_in, missing_trust_in
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.remedies import PLACEHOLDERS, allow_command, trust_command

OFFERS_MAX: Final = 5  # per page; an agent can cause any number of refusals
# The input label and example to show when a refusal does not identify its target.
BLANKS: Final = {
    "a2a": ("Address", "bob/reader"),
    "filesystem": ("Folder", "~/Documents"),
    "http_fetch": ("Host", "example.org"),
}
LABEL_CHOICES: Final = {"on": True, "off": False}  # the values of `choose_labels` in ui.j2
_FIELDS: Final = {"--allow": "allow", "--cap": "caps", "--tag": "tag"}
_MONEY: Final = ("Daily amount", "2.00USD")


@dataclass(frozen=True, slots=True)
class Offer:
    """A suggested rule that would allow a refused call."""

    command: str
    who: str  # the agent or sender that would get the permission
    does: str  # what it would be allowed to do, such as "spend money"
    action: str  # the URL of the form that applies the rule, or a link if there are no `fields`
    fields: Sequence[tuple[str, str]] = ()  # the names and values that the form submits
    blank: tuple[str, str, str] | None = None  # the name, label and example of a field to fill in
    place: str = ""  # the machine on which to apply the rule; empty for this one
    is_held: bool = False  # the rule has since been applied
    wider: Offer | None = None  # a broader rule that covers everything the agent uses


async def offers_of(view: View, lines: Iterable[AuditLine]) -> list[Offer]:
    """Suggest permissions that would allow the refused calls in the audit records `lines`.

    The suggestions are in order and have no duplicates.
    """
    agents = {agent["name"] for agent in view.node["agents"]}
    found: dict[str, str] = {}
    for line in lines:
        if line["event"] == "refused" and line["agent"] in agents and len(found) < OFFERS_MAX:
            sender = line["originator"].partition("/")[0]
            found |= _commands(line["detail"], sender, line["agent"])
    offers = [await _offer(view, *commands) for commands in found.items()]
    return [offer for offer in offers if offer.who]


async def offers_of_task(view: View, task: TaskInfo, lines: Iterable[AuditLine]) -> list[Offer]:
    """Suggest permissions to grant if `task` was rejected, or if any of its calls were refused.

    `lines` are the task's audit records.
    """
    offers = await offers_of(view, lines)
    sender = task.get("refused_sender")
    if task["direction"] == "sent":
        # A peer sends its reason only as text, which `why` has in quotation marks.
        peer_reason = task["why"].removesuffix('"') if task["final"] else ""
        found = _commands(peer_reason, view.node["did"], task["agent"])
        if not found and sender == view.node["did"]:
            found = {_for_task(view.node["did"], task): ""}
        place = await _name_of(view, task["peer"])
        offers += [await _offer(view, *commands, place=place) for commands in found.items()]
    elif sender:
        offers.append(await _offer(view, _for_task(sender, task), ""))
    return offers


def is_explained(why: str, offers: Iterable[Offer], *, sender: str, agent: str) -> bool:
    """Return whether a suggested permission in `offers` would fix the error message `why`."""
    commands = _commands(why.removesuffix('"'), sender, agent)
    return any(offer.command in commands for offer in offers)


def _for_task(sender: str, task: TaskInfo) -> str:
    return f"akshi-node trust add {sender} --allow a2a:{task['agent']}"


def _commands(why: str, sender: str, agent: str) -> dict[str, str]:
    """Return CLI commands that grant the permission that the error text `why` says is missing.

    The result is {narrowest command: broader alternative or ""}, or empty if no command helps.
    Audit records and failed tasks store a refusal only as text, so there are no fields to read.
    """
    sender = fleet_line_in(why) or sender
    missing = missing_trust_in(why, sender)
    if narrow := trust_command(missing, sender, agent, for_one_call=True):
        wide = trust_command(missing, sender, agent)
        return {narrow: "" if wide == narrow else wide}
    return {command: ""} if (command := allow_command(missing_right_in(why, agent))) else {}


async def _offer(view: View, command: str, wider: str, *, place: str = "") -> Offer:
    _, kind, _, subject, *argv = shlex.split(command)
    if kind == "trust":
        offer = await _for_peer(view, command, subject, argv, is_here=not place)
    elif kind == "mcp":
        agent = argv[1]
        page = f"/tools/new?{urlencode({'agent': agent})}"
        has = any(
            info["name"] == agent and "mcp" in info["capabilities"] for info in view.node["agents"]
        )
        offer = Offer(command, agent, "use tools", page, is_held=has and not place)
    else:
        offer = await _for_agent(view, command, subject, argv[0], is_here=not place)
    more = await _offer(view, wider, "", place=place) if wider else None
    return replace(offer, place=place, wider=more)


async def _for_agent(view: View, command: str, agent: str, rule: str, *, is_here: bool) -> Offer:
    # Include the rule in the URL, so that the script can ignore a click on a form whose rule just
    # changed.
    action = f"/agents/{agent}/allow?{urlencode({'rule': rule})}"
    has = await view.call(agents_operations.caps, agent) if is_here else None
    if rule == "--budget":
        blank = ("budget", *_MONEY)
        is_held = bool(has and has.budget)
        return Offer(
            command, agent, "spend money", action, [("capability", "")], blank, "", is_held
        )
    name, _, target = rule.partition(":")
    covers = has.capabilities.get(name) if has else None
    fields = [("capability", name)]
    if name == "journal":
        writes = command.endswith(" --write")
        sufficient = {f"{target} (writable)" if target else f"the journal {agent!r}"}
        is_held = any(
            item in sufficient or (item == target and not writes) for item in covers or ()
        )
        fields += [("target", target), *([("write", "on")] if writes else [])]
        does = f"{'write to' if writes else 'use'} {capability(rule)}"
        return Offer(command, agent, does, action, fields, is_held=is_held)
    if is_open := f":{target}" == PLACEHOLDERS.get(name):
        is_held = covers is not None
    elif is_open := name == "filesystem":
        is_held = any(path.endswith(target.removeprefix("PATH")) for path in covers or ())
    else:
        is_held = covers is not None and (not target or _covers(name, covers, target))
    if is_open:
        blank = ("target", *BLANKS[name])
        return Offer(command, agent, f"use {capability(name)}", action, fields, blank, "", is_held)
    fields.append(("target", target))
    return Offer(command, agent, f"use {capability(rule)}", action, fields, is_held=is_held)


def _covers(name: str, entries: Iterable[str], target: str) -> bool:
    """Return whether one of a capability's allowlist `entries` allows all that `target` would."""
    for entry in entries:
        with suppress(MalformedInput):  # the entry is an S3 prefix
            if name == "http_fetch":
                is_covered = EndpointRule.parse(entry).includes(EndpointRule.parse(target))
            else:
                is_covered = fnmatchcase(target, entry)
            if is_covered:
                return True
    return False


def _holds(held: Sequence[str], right: str) -> bool:
    """Return whether a peer's permissions `held` include `right`, or a wider one."""
    name, _, target = right.partition(":")
    entries = [text.removeprefix(f"{name}:") for text in held if text.startswith(f"{name}:")]
    return right in held or name in held or bool(target and _covers(name, entries, target))


async def _for_peer(
    view: View, command: str, did: str, argv: Sequence[str], *, is_here: bool
) -> Offer:
    options = list(zip(argv[::2], argv[1::2], strict=True))
    allow, caps, tags = (
        [value for key, value in options if key == flag] for flag in ("--allow", "--cap", "--tag")
    )
    pays = "--budget" in argv
    does = [f"go to {right.removeprefix('a2a:')}" for right in allow]
    if caps:
        does.append(f"use {', '.join(map(capability, caps))}")
    if pays:
        does.append("spend money")
    known = await view.call(trust_operations.list_) if is_here else []
    did = next((entry.did for entry in known if (entry.kind, entry.name) == ("fleet", did)), did)
    lines = [entry for entry in known if entry.did == did and (entry.kind == "fleet") == bool(tags)]
    has = next((entry for entry in lines if {*tags} <= {*entry.tags}), None)
    if not is_here:
        who = "A task of yours"
    elif not tags:
        who = f"A task of {await _name_of(view, did)}"
    else:  # Only offer this for a known fleet. Any other DID would become a trusted node.
        who = f"A task of any member with the tag {tags[0]}" if lines else ""
    is_held = has is not None and all(
        (
            all(_holds(has.allow, right) for right in allow),
            all(_holds(has.caps, cap) for cap in caps),
            has.spend or not pays,
        )
    )
    return Offer(
        command,
        who,
        " and ".join(does),
        f"/peers/{did}/allow?{urlencode({'rule': ' '.join(argv)})}",
        [(_FIELDS[key], value) for key, value in options if key in _FIELDS],
        ("spend", *_MONEY) if pays else None,
        is_held=is_held,
    )


async def _name_of(view: View, did: str) -> str:
    """Return the name of a peer or fleet member, falling back to its abbreviated DID."""
    name = view.names.get(did, did)
    if name == did:
        with suppress(ControlError):
            name = await view.call(trust_operations.name_of, did)
    return short_did(name) if name == did else name
