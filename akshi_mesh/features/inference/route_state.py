"""The runtime state of a model route, and the circuit breaker for a failing provider."""

import math
import secrets
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

import structlog
import trio

from akshi_mesh.features.inference.billing import Billing
from akshi_mesh.features.inference.pacer import RoutePacer
from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.features.inference.traits import RouteTraits
from sandbox.errors import ActFailed, FaultCode
from sandbox.pacing.rate import LoopShare

log = structlog.get_logger()

FAILURES_MAX: Final = 5
PAUSE_S: Final = 30.0


class Breaker:
    """A circuit breaker that pauses an agent's requests to a provider after repeated failures.

    closed ──5 failures in a row──▶ open ──30 s──▶ one probe ──success──▶ closed
                                     ▲─────failure─────┘
    """

    def __init__(self) -> None:
        self._failures = 0
        self._open_until_s = -math.inf
        self.avoid_until_s = -math.inf  # until then, the agent prefers its other model, if any
        self.last_failure: ActFailed | None = None
        self.outage_id = ""  # identifies the failures since the last success

    def try_acquire(self, now_s: float) -> bool:
        """Return whether a request may be sent at `now_s`.

        An open breaker lets one request through every PAUSE_S seconds, as a probe. This method uses
        up that probe, so call it only right before sending a request.
        """
        if self._failures < FAILURES_MAX:
            return True
        if now_s < self._open_until_s:
            self.avoid_until_s = now_s + PAUSE_S
            return False
        self._open_until_s = now_s + PAUSE_S  # other requests are refused while the probe runs
        return True

    @property
    def has_failed(self) -> bool:
        return self._failures > 0

    @property
    def is_probing(self) -> bool:
        """Whether the circuit breaker has tripped, so the next request it allows is a probe."""
        return self._failures >= FAILURES_MAX

    def end_probe(self) -> None:
        """Let the next request through the circuit breaker without waiting for another pause.

        Call this when a probe has ended without a failure that counts against the provider.
        """
        self._open_until_s = -math.inf

    def succeeded(self) -> None:
        self._failures = 0

    def failed(self, now_s: float, failure: ActFailed) -> None:
        self.last_failure = failure.with_traceback(None)
        if not self._failures:
            self.outage_id = secrets.token_hex(8)
        if failure.code is FaultCode.UNAVAILABLE:
            self.avoid_until_s = now_s + PAUSE_S
        self._failures += 1
        self._open_until_s = now_s + PAUSE_S


@dataclass(slots=True)
class RouteState:
    """The runtime state of one configured model (a route).

    Attributes:
        turns: limits the number of concurrent prompts.
        breakers: one for each agent, so that one agent's failures cannot block another agent.
        workarounds: request changes that made the provider accept what it had rejected.
        problem: the provider's last error message, for the owner; cleared on success.
        share: the route's share of event loop time.
        billing: the provider's token counts and charges.
        traits: the model metadata that the server reported.
    """

    spec: RouteSpec
    turns: trio.CapacityLimiter
    workarounds: set[str] = field(default_factory=set)
    problem: str = ""
    breakers: defaultdict[str, Breaker] = field(default_factory=lambda: defaultdict(Breaker))
    share: LoopShare | None = None
    billing: Billing = field(default_factory=Billing)
    traits: RouteTraits = field(default_factory=RouteTraits)
    pacer: RoutePacer = field(default_factory=RoutePacer)

    def report(self, problem: str) -> None:
        """Record a failure for the owner, and log it unless it is a repeat."""
        if problem != self.problem:
            self.problem = problem
            log.warning("inference.refused", model=self.spec.name, why=problem)
