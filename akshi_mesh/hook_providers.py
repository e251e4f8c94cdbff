"""Assign each feature's `hooks.py` to the protocols that it implements, so that mypy checks it.

`home_hooks` and `command_hooks` load this module by name, because they are below the features.
"""

from typing import TYPE_CHECKING

from akshi_mesh.feature import HAS_ASSISTANT
from akshi_mesh.features.agents import hooks as agents
from akshi_mesh.features.approvals import hooks as approvals
from akshi_mesh.features.audit import hooks as audit
from akshi_mesh.features.backups import hooks as backups
from akshi_mesh.features.client import hooks as client
from akshi_mesh.features.deploy import hooks as deploy
from akshi_mesh.features.devices import hooks as devices
from akshi_mesh.features.discovery import hooks as discovery
from akshi_mesh.features.files import hooks as files
from akshi_mesh.features.fleet import hooks as fleet
from akshi_mesh.features.grant import hooks as grant
from akshi_mesh.features.inference import hooks as inference
from akshi_mesh.features.invite import hooks as invite
from akshi_mesh.features.journal import hooks as journal
from akshi_mesh.features.node import hooks as node
from akshi_mesh.features.notify import hooks as notify
from akshi_mesh.features.proxy import hooks as proxy
from akshi_mesh.features.secrets import hooks as secrets
from akshi_mesh.features.service import hooks as service
from akshi_mesh.features.trust import hooks as trust

if HAS_ASSISTANT:
    from akshi_mesh.assistant import hooks as assistant
if TYPE_CHECKING:
    from akshi_mesh.cli.hooks import CommandHooks
    from akshi_mesh.context.home_hooks import HomeHooks


def fill(hooks: "HomeHooks") -> None:
    hooks.agents = agents
    hooks.approvals = approvals
    hooks.audit = audit
    hooks.backups = backups
    hooks.client = client
    hooks.devices = devices
    hooks.files = files
    hooks.grant = grant
    hooks.inference = inference
    hooks.journal = journal
    hooks.proxy = proxy
    hooks.secrets = secrets
    hooks.service = service
    hooks.trust = trust
    hooks.assistant = assistant if HAS_ASSISTANT else None


def fill_commands(hooks: "CommandHooks") -> None:
    hooks.agents = agents
    hooks.approvals = approvals
    hooks.backups = backups
    hooks.deploy = deploy
    hooks.devices = devices
    hooks.discovery = discovery
    hooks.fleet = fleet
    hooks.inference = inference
    hooks.invite = invite
    hooks.journal = journal
    hooks.node = node
    hooks.notify = notify
    hooks.service = service
    hooks.assistant = assistant if HAS_ASSISTANT else None
