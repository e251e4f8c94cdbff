"""Tell the owner how to stop approving requests for a header that a secret replaces anyway."""

from contextlib import suppress
from typing import Final

from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.secrets import operations as secrets_operations

_HEADER_FIELD: Final = "http_fetch.headers."


def placeholder_hint(session: Session, info: ApprovalInfo) -> str:
    """Return a hint if a placeholder in a header raises the request's risk, or else ""."""
    ratings = (field.rpartition(": ") for field in info["fields"])
    risky_headers = {
        name.removeprefix(_HEADER_FIELD)
        for name, _, rating in ratings
        if name.startswith(_HEADER_FIELD) and not rating.startswith("low")
    }
    if not risky_headers or not info["secrets"]:
        return ""
    setting = "set drop_unneeded_headers = true in the [[agents]] table of"
    if info["name"] != "self":  # only the peer knows the headers of its secrets
        return (
            f"if a secret replaces the unusual header, {setting} the agent on its own node, or "
            "rate the header under [risk] there"
        )
    # The hint names the secret's header and no other, which could carry the agent's data.
    with suppress(OperatorError):
        for secret in session.call(secrets_operations.list_):
            header = secret.header.lower()
            if secret.name in info["secrets"] and header in risky_headers:
                return (
                    f"the secret {secret.name} replaces the header {header}; so that it needs no "
                    f"approval, {setting} {info['agent']}, or write "
                    f'{_HEADER_FIELD}{header} = "low" under [risk]'
                )
    return ""
