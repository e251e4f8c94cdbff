"""`agents allow` and `agents deny`, plus the prompts and warnings about budgets."""

import os
import shlex
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents import grant_notes
from akshi_mesh.commands.own_devices import has_others
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.default_labels import is_undecided, unlabeled_data
from akshi_mesh.features.agents.rights import from_here, read_allowed, read_budget, with_loopback
from akshi_mesh.process.config_change import config_file
from identity.trust import Capability
from sandbox.agent_spec import mount_name
from sandbox.rules.budget import Money


def allow_more(
    session: Session,
    name: str,
    texts: Sequence[str],
    budget: str | None,
    *,
    write: bool = False,
    mount: bool = False,
    labels: bool | None = None,
) -> None:
    session.require_home()
    texts = with_loopback(texts)  # as the node does, so that the answer shows the real rule
    placed = from_here(session, texts)
    if labels is None and not (write or mount):
        labels = asked_labels(session, name, placed)
    given = session.call(
        operations.allow, name, placed, budget=budget, write=write, mount=mount, labels=labels
    )
    rights = [f"use {text}" for text in texts]
    folders = read_allowed(placed).get(Capability.FILESYSTEM, ())
    if write:
        rights.append("write notes there" if folders else "append entries there")
    rights += [f"spend {given.daily} a day"] if given.daily else []
    session.answer(replace(given, allow=tuple(texts)), text=f"{name} may {', '.join(rights)}")
    for folder in folders:
        if not os.access(Path(folder).expanduser(), os.F_OK):  # it may be mounted later
            output.note(f"{folder} does not exist, so {name} will find nothing there")
    grant_notes.note_grant(session, given)
    if write and folders:
        grant_notes.note_writable(given)
    for folder in map(mount_name, folders if mount else ()):
        output.note(
            f"/{folder} is mounted read-only, without secret masking or per-file audit; labels are "
            f"on, and each sender needs --cap {shlex.quote(f'filesystem:{folder}')}"
        )
    if mount:
        output.note("a result can contain any mounted data, so read the code of the agent")
        output.hint(f"akshi-node agents inspect {name}")
    if Capability.INFERENCE in texts:
        note_missing_model(session, ConfigEdit(Path(given.file)), name)
    if given.daily:
        offer_to_devices(session, name)


def asked_labels(session: Session, name: str, texts: Sequence[str]) -> bool | None:
    """Ask at a terminal whether an agent with stored data gets labels along with `inference`.

    Return None if there is nothing to ask, or nobody. The node then decides, or refuses.
    """
    if Capability.INFERENCE not in texts or not sys.stdin.isatty():
        return None
    edit = ConfigEdit(config_path(session))
    has_model = Capability.INFERENCE in edit.check().agent(name).capabilities
    if has_model or not is_undecided(edit, name) or not (stores := unlabeled_data(session, name)):
        return None
    output.note(
        "with labels, you are asked before untrusted text influences an action or private data "
        f"is sent out; the {stores} of {name} would count as both"
    )
    return click.confirm(f"Turn labels on for {name}?", default=True, err=True)


def deny(
    session: Session,
    name: str,
    texts: Sequence[str],
    *,
    budget: bool,
    write: bool = False,
    mount: bool = False,
) -> None:
    taken = session.call(
        operations.deny,
        name,
        tuple(texts),
        budget=budget,
        cwd=str(Path.cwd()),
        write=write,
        mount=mount,
    )
    verb = "write to" if write else "mount" if mount else "use"
    rights = [*(f"{verb} {text}" for text in texts), *(["spend money"] if budget else [])]
    session.answer(taken, text=f"{name} may not {', '.join(rights)}")
    for rule in taken.rules:
        output.note(f"deleted the standing rule {shlex.quote(rule)}, which depended on that")
    for right in taken.overlapping:
        output.note(f"{name} may still use {right}")
    if mount:
        output.note(f"{name} can still read there with the SDK; to end that too, omit --mount")
    if Capability.JOURNAL in texts:
        for cap in ConfigEdit(Path(taken.file)).check().agent(name).journal_caps:
            output.note(f"{name} may still use {cap}, which must be denied by name")


def asked_budget(session: Session) -> str | None:
    """Prompt for a new agent's budget, if there is a terminal and the node has a paid model."""
    currency = _currency(session, ConfigEdit(config_path(session)))
    if currency is None or not sys.stdin.isatty():
        return None
    question = f"How much may the agent spend on models a day, such as 2.00{currency}"
    return prompt_for_budget(question, currency)


def prompt_for_budget(question: str, currency: str) -> str | None:
    """Prompt for a daily budget. Return None for Enter, or the answer "none"."""

    def read(typed: str) -> str:
        typed = typed.strip()
        try:
            if typed[-1:].isdigit():
                typed += currency
            return typed if typed == "none" else read_budget(typed)
        except UsageError as wrong:
            raise click.BadParameter(str(wrong)) from wrong

    answer: str = click.prompt(question, default="none", value_proc=read, err=True)
    return None if answer == "none" else answer


def note_missing_model(session: Session, edit: ConfigEdit, name: str) -> None:
    """Warn if an agent with the inference capability has no model, or no budget to pay for one."""
    if not (edit.get(("router", "routes")) or edit.get(("router", "follow"))):
        output.note(f"this node has no model, so every model call by {name} will fail")
        output.hint("akshi-node models add PROVIDER")
        if has_others(session):
            output.hint("or use another device's: akshi-node models add 'NODE/*' --default")
    elif (currency := _currency(session, edit)) and not edit.get((*edit.agent(name), "spend")):
        output.note(f"{name} has no budget, so it cannot call a paid model")
        output.hint(f"akshi-node agents allow {shlex.quote(name)} --budget 2.00{currency}")


def config_path(session: Session) -> Path:
    """Return the configuration file that the node is using, or last used."""
    config = session.last_config()
    return config_file(config, session.home)


def _currency(session: Session, edit: ConfigEdit) -> str | None:
    """Return the currency of the first model that has a price."""
    routes = list(edit.get(("router", "routes"), []))
    # Followed models are not in the file.
    if edit.get(("router", "follow")):
        from akshi_mesh.features.inference import operations as inference

        routes += [asdict(route) for route in session.call(inference.routes) if route.price_in]
    for route in routes:
        for key in ("price_in", "price_out"):
            if key in route and (price := Money.parse_written(route[key])).micro:
                return price.currency
    return None


def offer_to_devices(session: Session, name: str) -> None:
    """Offer to grant the owner's other devices a daily budget for using the agent `name`.

    Devices that already have a budget are skipped. Without one, the agent cannot make paid calls
    while it runs a task from that device.
    """
    from akshi_mesh.cli.needs import needs_of
    from identity.files import load_trust
    from identity.keys import Did

    unfunded = [
        entry for entry in load_trust(session.home.path) if entry.approves and not entry.scope.spend
    ]
    if not unfunded or (daily := needs_of(session, [f"a2a:{name}"]).daily) is None:
        return
    from akshi_mesh.features.trust import operations as trust

    for peer in unfunded:
        device = peer.petname or str(Did(peer.public_key))
        amount = f"{daily}/day"
        output.note(
            f"your device {device} has no spending allowance, so {name} cannot make paid "
            "calls for its tasks"
        )
        is_interactive = sys.stdin.isatty() and sys.stdout.isatty() and not session.as_json
        if is_interactive and click.confirm(
            f"Let {device} spend {amount}?", default=False, err=True
        ):
            session.call(trust.add, device, spend=amount)
        else:
            output.hint(f"akshi-node trust add {shlex.quote(device)} --budget {amount}")
