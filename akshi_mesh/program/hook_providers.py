"""Build the `HomeHooks`. Assigning each `hooks.py` to its protocol lets mypy check it."""

from collections.abc import Sequence
from functools import cache

from akshi_mesh.context.absent_service import AbsentService
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.feature import HAS_ASSISTANT, each, is_absent, load
from akshi_mesh.features.agents import hooks as agents
from akshi_mesh.features.approvals import hooks as approvals
from akshi_mesh.features.audit import hooks as audit
from akshi_mesh.features.backups import hooks as backups
from akshi_mesh.features.client import hooks as client
from akshi_mesh.features.devices import hooks as devices
from akshi_mesh.features.files import hooks as files
from akshi_mesh.features.grant import hooks as grant
from akshi_mesh.features.proxy import hooks as proxy
from akshi_mesh.features.secrets import hooks as secrets
from akshi_mesh.features.trust import hooks as trust

if HAS_ASSISTANT:
    from akshi_mesh.assistant import hooks as assistant


@cache
def home_hooks() -> HomeHooks:
    hooks = HomeHooks()
    hooks.agents = agents
    hooks.approvals = approvals
    hooks.audit = audit
    hooks.backups = backups
    hooks.client = client
    hooks.devices = devices
    hooks.files = files
    hooks.grant = grant
    hooks.proxy = proxy
    hooks.secrets = secrets
    hooks.trust = trust
    hooks.assistant = assistant if HAS_ASSISTANT else None
    hooks.tables = _tables
    hooks.build_offline = lambda feature, node: (
        AbsentService() if is_absent(feature) else load(feature, "service").build_offline(node)
    )
    for module in each("hooks"):
        if hasattr(module, "fill"):
            module.fill(hooks)
    return hooks


def _tables() -> Sequence[str]:
    from akshi_mesh.tables import TABLES

    return TABLES
