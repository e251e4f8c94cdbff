"""Hooks that export secrets for backups, and open them on a stopped node."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.process.home import Home
    from sandbox.ports import SecretsPort
    from sandbox.rules.endpoint import Url
    from sandbox.rules.secrets import SecretBinding


def open_broker(node: StoppedNode) -> SecretsPort:
    broker: SecretsPort = node.service("secrets").broker
    return broker


def stored_for(node: StoppedNode, user: str, url: Url) -> dict[SecretBinding, str]:
    from akshi_mesh.http.proxy import SECRETS_USER as PROXY_USER
    from sandbox.rules.secrets import chosen

    broker = node.service("secrets").broker
    broker.injections(user, url, "POST", are_sent=False)  # only to check that they are usable
    wanted = chosen(broker.known.held, user, url, "POST")
    return {
        held.binding: held.value or ""
        for held in broker.held
        if held.source == "box" and (held.binding in wanted or held.binding.agent == PROXY_USER)
    }


def write_portable(home: Home, folder: Path, note: Callable[[str], None]) -> list[str]:
    """Write the vault and its key to `folder` for a backup, and return the file names.

    This is only done if the key is stored outside the home, in a keyring or by systemd.
    """
    from akshi_mesh.features.secrets import known, vault
    from akshi_mesh.process.home import SECRETS_KEY_FILE

    box = home.security / vault.BOX_FILE
    if not box.exists():
        return []
    try:
        files = vault.with_key_file(box.read_bytes(), known.key_source(home))
    except vault.SecretStoreLocked as locked:
        note(f"the backup has no key for the secrets: {locked}")
        return []
    names = [vault.BOX_FILE, SECRETS_KEY_FILE] if files else []
    for name, data in zip(names, files or (), strict=True):
        (folder / name).write_bytes(data)
    return names
