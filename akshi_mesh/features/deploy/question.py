"""Build the approval request for another node's deploy order."""

import hashlib
from typing import Final

from akshi_mesh.errors import Refused
from akshi_mesh.features.deploy.messages import DeployOrder
from identity.keys import Did
from identity.trust import Capability
from sandbox.rules.approvals import (
    DEPLOYMENT,
    SHOWN_BYTES_MAX,
    WEIGHTS,
    Question,
    Risk,
    RiskRatedField,
    Subject,
    Tier,
    digest_of,
    nonce_of,
)

ANSWER_S: Final = 7 * 24 * 3_600


def question_id(peer: bytes, order: DeployOrder) -> bytes:
    """Return a synthetic task ID for a deployment's approval request, which has no real task."""
    return hashlib.sha256(b"akshi deployment\0" + peer + order.encode()).digest()


def question_about(
    peer: bytes, order: DeployOrder, *, agent_did: str, summary: str, text: str
) -> Question:
    """Build the request that asks the owner to approve a deployment, which `text` describes.

    Raises Refused if `text` is too long to display.
    """
    request = text.encode()
    task_id = question_id(peer, order)
    if len(request) > SHOWN_BYTES_MAX:
        raise Refused("the package requests too many permissions to display for approval")
    function = f"{DEPLOYMENT}.{order.kind}"
    return Question(
        subject=Subject(
            agent=order.agent,
            agent_did=agent_did,
            module_cid=order.digest.hex(),
            capability=Capability.A2A,  # required for storage; users see `kind` instead
            function=function,
            request_hash=digest_of(request),
            originator=str(Did(peer)),
            policy_hash=b"",
            nonce=nonce_of(task_id, 0),
        ),
        request=request,
        summary=summary,
        risk=Risk.of([RiskRatedField(function, Tier.HIGH, WEIGHTS[Tier.HIGH])]),
        timeout_s=ANSWER_S,
        task_id=task_id,
        number=0,
    )
