"""Execute another node's deploy order: fetch the package, review it, get approval, and install.

An approval covers the exact text that the user saw. The order is reviewed again right before the
change is made, and if the text differs, the user is asked again.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.api.readiness import FAILING, UNABLE, readiness
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import OperatorError, Refused, Unreachable
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.agents.operations import (
    DoesNotStart,
    LibrariesNotInstalled,
    MountAdded,
    PackagePreview,
)
from akshi_mesh.features.deploy.config import DeployConfig
from akshi_mesh.features.deploy.messages import (
    DeployReport,
    OrderKind,
    OrderState,
    one_line,
)
from akshi_mesh.features.deploy.orders import HeldOrder, HeldOrders, Place
from akshi_mesh.features.deploy.question import question_about, question_id
from akshi_mesh.features.deploy.receiver import NOT_FOR_YOU, Interruption
from akshi_mesh.features.deploy.review import (
    Review,
    ReviewContext,
    databases_of,
    purge_line,
    request_text,
    review,
    review_removal,
)
from akshi_mesh.features.deploy.rights import DeployRights
from akshi_mesh.features.deploy.transfer import PackageFetcher
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.process.advisories import is_engine_exposed
from akshi_mesh.process.uploads import Uploads
from identity.errors import AkshiError
from identity.keys import Did
from sandbox.errors import AuditUnavailable
from sandbox.pacing.rate import TokenBucket
from sandbox.ports import ApprovalPort
from sandbox.rules.approvals import ApprovalDenied, Approved, TimedOut, TooMany, digest_of
from sandbox.rules.budget import Money
from sandbox.rules.data_folders import error_class
from sandbox.rules.endpoint import EndpointRule
from sync.errors import StoreError

QUESTIONS_BURST: Final = 12  # approval requests per sender
QUESTIONS_PER_S: Final = 1 / 300
LIBRARY_BYTES_MAX: Final = 16 << 30  # per sender; fits two versions of PyTorch with CUDA
RETRY_S: Final = 2.0  # doubles while the package index is unreachable
RETRY_S_MAX: Final = 300.0
NOT_YOURS: Final = "the node's owner changed or removed the agent"
EXPOSED: Final = (
    "the node has no kernel jail, and its WebAssembly engine has a known vulnerability; deploy a "
    "Python agent, or have its owner run `akshi-node advisories check`"
)
ONLY_THERE: Final = (
    "the node could not apply the deployment; its owner can see why with `deploy received`"
)


class _Declined(Refused):
    """A deployment request was refused, for a reason that is safe to reveal to its sender."""


@dataclass(frozen=True, slots=True)
class _Plan:
    """A deployment that has been reviewed but not yet applied.

    `text` describes it to the owner in an approval request. Calling `act` applies it.
    """

    found: Review
    summary: str
    text: str
    act: Callable[[], Awaitable[None]]
    is_native: bool = False


@dataclass(eq=False, repr=False)
class OrderInstaller:
    """Installs and removes agents at other nodes' request.

    `on_change` is called whenever the state of such a request is stored.
    """

    node: NodeContext
    orders: HeldOrders
    rights: DeployRights
    fetcher: PackageFetcher
    approvals: ApprovalPort
    on_change: Callable[[Place], None]
    _install_lock: trio.Lock = field(default_factory=trio.Lock)  # budgets span agents
    _questions: dict[bytes, TokenBucket] = field(default_factory=dict)

    async def execute_order(self, row: HeldOrder, interruption: Interruption) -> None:
        """Execute a peer's request to install or remove an agent, asking for approval if needed.

        The request ends in a final state, or in `busy` after a temporary failure. Database errors
        propagate.
        """
        try:
            if row.order.kind == OrderKind.INSTALL:
                await self._fetch(row)
            await self._apply(row, interruption)
            return
        except MountAdded:
            return  # the order is unfinished, so the receiver starts it again
        except StoreError, AuditUnavailable:
            raise
        except DoesNotStart as failure:
            state = OrderState.FAILED
            has_data = self._has_mounts(row.order.agent) or self._databases(row.order.agent)
            why = error_class(failure.why) if has_data else failure.why
            cause = str(failure)
        except (_Declined, LibrariesNotInstalled) as refusal:
            state = OrderState.REFUSED
            why = str(refusal)
            cause = str(refusal)
        except Unreachable as silence:
            state = OrderState.BUSY
            why = str(silence)
            cause = str(silence)
        except (OperatorError, AkshiError, OSError) as failure:  # may reveal local paths
            state = OrderState.REFUSED
            why = ONLY_THERE
            cause = str(failure)
        self.approvals.withdraw(
            question_id(row.peer, row.order), "the deployment is no longer pending"
        )
        self._set(row, state, why=why, cause=cause)

    def report_on(self, rows: list[HeldOrder]) -> list[DeployReport]:
        """Build a status report for each deployment request, including its agent's state."""
        is_needed = any(row.state == OrderState.RUNNING for row in rows)
        infos = self.node.agent_host.infos() if is_needed else ()
        states = {info["name"]: readiness(info) for info in infos}
        return [self._report(row, states.get(row.order.agent, "")) for row in rows]

    def may_read_errors(self, peer: bytes, agent: str) -> bool:
        """Return whether `peer` deployed this agent and has permission to read its errors."""
        row = self.orders.rows.get((peer, agent))
        rights = self.rights.of(peer)
        is_allowed = any(right.may_read_errors and right.names(agent) for right in rights)
        return is_allowed and row is not None and self._is_theirs(row)

    def _report(self, row: HeldOrder, state: str) -> DeployReport:
        agent = row.order.agent
        trusted = self.node.trust.lookup(row.peer)
        # An installation that has to be retried must not hold up the sender's rollout.
        told = OrderState.BUSY if row.is_retrying else row.state
        report = DeployReport(agent, row.order.serial, told, row.why)
        if not self._is_theirs(row):
            is_gone = row.state == OrderState.RUNNING
            return replace(report, state=OrderState.REFUSED, why=NOT_YOURS) if is_gone else report
        spec = self.node.agents[agent]
        is_open = trusted is not None and trusted.covers("a2a", agent)
        scope = trusted.scope if trusted and is_open else None
        caps = {cap.capability for cap in scope.caps} if scope else set()
        runs = row.state == OrderState.RUNNING
        return replace(
            report,
            state=OrderState.STOPPED if runs and state == "stopped" else told,
            why=state if runs and state in (*UNABLE, FAILING) else row.why,
            version=spec.version,
            is_closed=not is_open,
            caps=frozenset(cap for cap in spec.capabilities if cap not in caps),
            spend=spec.spend.daily if spec.spend and not (scope and scope.spend) else None,
        )

    # --- steps ------------------------------------------------------------------------------------

    async def _fetch(self, row: HeldOrder) -> None:
        try:
            await self.fetcher.fetch(row.peer, row.order, self._path(row))
        except Refused as refusal:
            raise _Declined(str(refusal)) from refusal

    async def _apply(self, row: HeldOrder, interruption: Interruption) -> None:
        """Get approval and libraries as needed, and review the order again after each wait."""
        has_libraries = False
        pause_s = RETRY_S
        while plan := await self._try(row, interruption, has_libraries=has_libraries):
            if not self._is_allowed(row, plan):
                await self._ask(row, plan)
                has_libraries = False  # unused libraries are deleted after a day
            elif await self._install_libraries(row):
                has_libraries = True
            else:
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, RETRY_S_MAX)

    async def _try(
        self, row: HeldOrder, interruption: Interruption, *, has_libraries: bool
    ) -> _Plan | None:
        """Apply an order and return None, or return its plan if it needs approval or libraries."""
        async with self._install_lock, self._upload(row) as upload:
            if row.order.kind == OrderKind.INSTALL:
                plan = await self._plan_install(row, upload)
            else:
                plan = await self._plan_removal(row)
            await trio.lowlevel.checkpoint_if_cancelled()
            if not self.rights.may_ask(row.peer):
                raise _Declined(NOT_FOR_YOU)
            if not self._is_allowed(row, plan):
                return plan
            self.approvals.withdraw(
                question_id(row.peer, row.order), "approval is no longer needed"
            )
            if plan.is_native and not has_libraries:
                return plan
            await interruption.forbid()
            await plan.act()
            return None

    def _is_allowed(self, row: HeldOrder, plan: _Plan) -> bool:
        is_approved = self.orders.rows[row.place].approved == digest_of(plan.text.encode())
        return is_approved or not plan.found.needs_approval

    async def _install_libraries(self, row: HeldOrder) -> bool:
        """Install a package's libraries without holding a lock. Return False to retry later."""
        if not self.orders.rows[row.place].is_retrying:
            self._set(row, OrderState.INSTALLING, cause="its libraries")
        sender = str(Did(row.peer))
        try:
            async with self._upload(row) as upload:
                await self.node.call(
                    agents.install_libraries, upload, deployer=sender, bytes_max=LIBRARY_BYTES_MAX
                )
        except LibrariesNotInstalled as failure:
            if failure.kind != "retry":
                raise
            why = f"{failure.why}; the node keeps trying"
            self._set(row, OrderState.INSTALLING, why=why, cause=why)
            return False
        return True

    async def _ask(self, row: HeldOrder, plan: _Plan) -> None:
        """Ask the owner to approve a deployment, and store the approval. Raises _Declined."""
        now_s = trio.current_time()
        account = self.node.trust.sponsor_of(row.peer)
        account = row.peer if self.rights.of(row.peer) else account
        new = TokenBucket(burst=QUESTIONS_BURST, per_s=QUESTIONS_PER_S, now_s=now_s)
        is_new = self.orders.rows[row.place].state != OrderState.WAITING
        if is_new and not self._questions.setdefault(account, new).take(now_s):
            raise _Declined(
                "too many approval requests were sent to the node's owner; deploy again later"
            )
        did = str(self.node.agent_key(row.order.agent).did)
        try:
            question = question_about(
                row.peer, row.order, agent_did=did, summary=plan.summary, text=plan.text
            )
        except Refused as refusal:
            raise _Declined(str(refusal)) from refusal
        found = plan.found
        cause = "; ".join([*found.beyond, *found.private])
        self._set(row, OrderState.WAITING, why="; ".join(found.told), cause=cause)
        match await self.approvals.ask(question):
            case Approved(id=approval):
                await trio.lowlevel.checkpoint_if_cancelled()
                approved = replace(
                    self.orders.rows[row.place], approved=digest_of(question.request)
                )
                with self.node.database.transaction(fsync=True):
                    now_ms = self.node.trust.now_ms()
                    self.approvals.consume(approval, question.subject.hash, now_ms=now_ms)
                    self.orders.save(approved)
            case ApprovalDenied():  # its note is not meant for the sender
                raise _Declined("the node's owner denied the deployment")
            case TimedOut():
                raise _Declined("the node's owner did not approve the deployment in time")
            case TooMany(why=why):
                raise _Declined(why)
            case _:
                raise _Declined("the approval request was withdrawn")

    async def _plan_install(self, row: HeldOrder, upload: str) -> _Plan:
        try:
            seen = await self.node.call(agents.preview, upload)
        except Refused as refusal:
            raise _Declined(str(refusal)) from refusal
        if seen.name != row.order.agent:
            raise _Declined("the package contains a different agent than the one being deployed")
        if seen.is_component and await trio.to_thread.run_sync(
            is_engine_exposed, self.node.home, self.node.config.agents
        ):
            raise _Declined(EXPOSED)
        context = await self._review_context(row)
        sender = self.node.name_of(row.peer)
        if seen.is_installed and seen.deployer == context.sender:
            return _Plan(Review(), "", "", partial(self._end, row, OrderState.RUNNING, seen.source))
        found = review(seen, context)
        return _Plan(
            found,
            f"the deployment of version {seen.version} by {sender}",
            request_text(seen, found, sender=sender),
            partial(self._install, row, upload, seen, found),
            is_native=seen.tier == 2,
        )

    async def _plan_removal(self, row: HeldOrder) -> _Plan:
        agent = row.order.agent
        sender = self.node.name_of(row.peer)
        row = replace(self.orders.rows[row.place], order=row.order)
        if row.order.kind == OrderKind.WITHDRAW:
            return _Plan(
                Review(), "", "", partial(self._end, row, OrderState.WITHDRAWN, row.source)
            )
        if not row.source or agent not in self.node.agents:
            return _Plan(Review(), "", "", partial(self._end, row, OrderState.REMOVED, ""))
        if not self._is_theirs(row):
            raise _Declined(NOT_YOURS)
        context = await self._review_context(row)
        found = review_removal(agent, context)
        reasons = "".join(
            f"\nyou are asked since: {reason}" for reason in (*found.beyond, *found.private)
        )
        data = f"its data: stays, until {purge_line(agent)}"
        text = f"agent: {agent}\nis removed by: {sender}\n{data}{reasons}"
        remove = partial(self._remove, row, context.databases)
        return _Plan(found, f"its removal by {sender}", text, remove)

    async def _review_context(self, row: HeldOrder) -> ReviewContext:
        node = self.node
        agent = row.order.agent
        known = await node.call(secrets.list_)
        now_ms = node.trust.now_ms()

        def budgets(holder: bytes) -> list[Money]:
            found = (
                (order if name in node.agents else replace(order, daily=None)).counted(now_ms)
                for (_, name), order in self.orders.rows.items()
                if order.holder == holder and name != agent
            )
            return list(filter(None, found))

        return ReviewContext(
            sender=str(Did(row.peer)),
            ceilings=[(right, budgets(right.holder)) for right in self.rights.of(row.peer)],
            secrets=[
                (secret.name, EndpointRule.parse(secret.endpoint).host)
                for secret in known
                if secret.agent in (None, agent)
            ],
            journals=[
                *(journal.name for journal in node.config.journals),
                *(name for spec in node.config.agents for name in spec.journals_allowed),
            ],
            callers=await self._callers(agent),
            has_mounts=self._has_mounts(agent),
            databases=self._databases(agent),
            is_held=any(
                (info["name"], info["why"]) == (agent, agents.HELD)
                for info in node.agent_host.infos()
            ),
        )

    async def _callers(self, agent: str) -> list[str]:
        """Describe the permissions and settings that still refer to a removed agent named `agent`.

        Return an empty list if that agent currently exists, or never existed.
        """
        if agent in self.node.agents or not await self.node.call(agents.has_existed, agent):
            return []
        return [ref.what for ref in await self.node.call(agents.references, agent, purge=True)]

    async def _install(
        self, row: HeldOrder, upload: str, seen: PackagePreview, found: Review
    ) -> None:
        before = self.orders.rows[row.place]
        now_ms = self.node.trust.now_ms()
        ceiling = None if found.needs_approval else found.ceiling
        daily = Money.parse(found.after.daily) if ceiling and found.after.daily else None
        # Count the budget before installing, so that a crash cannot leave it uncounted.
        counted = before.with_budget(daily, now_ms=now_ms)
        self.orders.save(replace(counted, holder=ceiling.holder) if ceiling else counted)
        how = "within the sender's right" if ceiling else "approved by the owner"
        self._set(row, OrderState.INSTALLING, cause=f"{seen.version}, {how}")
        terms: dict[str, Any] = {"signer": seen.signer, "allow": found.given, "tier": seen.tier}
        terms |= {"budget": found.budget, "settings": found.has_settings}
        terms["deployer"] = str(Did(row.peer))
        if found.ceiling:  # an approval covers only what its text lists, and not these
            terms["default_limits"] = found.ceiling.lowered_limits(seen.tier)
        if self.node.config.section(DeployConfig).require_labels:
            terms["labels"] = True
        try:
            if seen.source:
                terms["mounts"] = seen.mounts
                terms["buckets"] = seen.buckets
                terms["databases"] = databases_of(seen)
                done = await self.node.call(
                    agents.update, upload, deny=found.taken, replaces=seen.source, **terms
                )
            else:
                done = await self.node.call(agents.add, upload, inherit=True, **terms)
        except OperatorError, AkshiError:
            budget = ("holder", "daily", "earlier", "earlier_until_ms")
            old = {name: getattr(before, name) for name in budget}
            self.orders.save(replace(self.orders.rows[row.place], **old))
            raise
        await self._end(row, OrderState.RUNNING, done.source)

    async def _remove(self, row: HeldOrder, databases: Sequence[str]) -> None:
        sender = str(Did(row.peer))
        await self.node.call(agents.remove, row.order.agent, deployer=sender, databases=databases)
        await self._end(row, OrderState.REMOVED, "")

    async def _end(self, row: HeldOrder, state: OrderState, source: str) -> None:
        """Record that the deployment request `row` has finished in `state`.

        `source` is the path of the installed code. The installed package and path are stored even
        if a newer request has since replaced `row`.
        """
        current = self.orders.rows[row.place]
        digest = row.order.digest
        if state == OrderState.REMOVED:
            current = replace(current.with_budget(None, now_ms=self.node.trust.now_ms()), kept=())
        elif digest:
            current = replace(
                current, kept=(*(old for old in current.kept if old != digest), digest)[-2:]
            )
        self.orders.save(replace(current, source=self.node.home.package_path(source)))
        spec = self.node.agents.get(row.order.agent) if digest else None
        self._set(row, state, cause=spec.version if spec else "")

    def _set(self, row: HeldOrder, state: OrderState, *, why: str = "", cause: str = "") -> None:
        """Record a deployment request's new state in the audit log and in the database.

        If a newer request has replaced this one, only the audit log gets the new state.
        """
        current = self.orders.rows[row.place]
        cause = one_line(self.node.cleaned(cause))
        if current.order == row.order:
            if (current.state, current.cause) == (state, cause):
                return
            why = one_line(self.node.cleaned_for_others(why))
            at_ms = self.node.trust.now_ms()
            current = replace(current, state=state, why=why, cause=cause, changed_ms=at_ms)
        self.orders.save(current, code=f"deploy-{state}", detail=cause)
        self.on_change(row.place)

    def _is_theirs(self, row: HeldOrder) -> bool:
        spec = self.node.agents.get(row.order.agent)
        return spec is not None and spec.path == self.node.home.package_source(row.source)

    def _has_mounts(self, agent: str) -> bool:
        return agent in self.node.agents and bool(self.node.agents[agent].filesystem_mounted)

    def _databases(self, agent: str) -> tuple[str, ...]:
        return self.node.agents[agent].postgres_caps if agent in self.node.agents else ()

    def _path(self, row: HeldOrder) -> Path:
        return self.orders.path(row.place, row.order.digest)

    @asynccontextmanager
    async def _upload(self, row: HeldOrder) -> AsyncIterator[str]:
        """Copy a deployment's package to the upload directory for the duration of the block.

        Yield the upload's ID, or "" if the deployment has no package.
        """
        uploads = Uploads(self.node.home)
        upload = ""
        try:
            if row.order.digest:
                upload = await trio.to_thread.run_sync(
                    lambda: uploads.put(self._path(row).read_bytes())
                )
            yield upload
        finally:
            uploads.delete(upload)
