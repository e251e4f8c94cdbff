"""Report channels in `doctor`, offer one in `chat`, and reset them when a backup is restored."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.hooks import CommandHooks
    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.process.home import Home
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.restore_chats.fill(_restore_chats)


def fill_commands(hooks: CommandHooks) -> None:
    hooks.channel_findings.fill(_findings)
    hooks.offer_messenger.fill(_offer_messenger)


def _offer_messenger(session: Session) -> None:
    from akshi_mesh.assistant.channels.commands import offer_messenger

    offer_messenger(session)


def _restore_chats(database: Database, home: Home, keeps_chats: bool) -> list[str]:
    from akshi_mesh.assistant.channels.restore import restore_chats

    return restore_chats(database, home, keeps_chats)


def _findings(session: Session) -> list[Finding]:
    from akshi_mesh.assistant.channels.commands import enabling_command, is_assistant
    from akshi_mesh.errors import OperatorError
    from akshi_mesh.features.channels import operations

    findings: list[Finding] = []
    for channel in session.call(operations.list_):
        finding: Finding = {
            "what": f"channel {channel.name}",
            "ok": not channel.why,
            "why": channel.why or f"{channel.address} connects {channel.owner} to {channel.agent}",
            "remedy": channel.hint,
        }
        with suppress(OperatorError):  # the agent's device may be offline
            is_plain = finding["ok"] and not channel.is_conversational
            if is_plain and is_assistant(session, channel.agent):
                finding["why"] += ", but is not conversational: it has no /status or voice notes"
                finding["remedy"] = enabling_command(channel.name)
                finding["is_warning"] = True
        findings.append(finding)
    return findings
