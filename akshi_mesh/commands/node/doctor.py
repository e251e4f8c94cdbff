"""The `doctor` command, which checks the machine, the home and the configuration.

It works even without a running node or a home.
"""

import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from akshi_mesh.api.findings import failed, passed, report_of, warned
from akshi_mesh.api.readiness import FAILING, describe_readiness, lacks_of, readiness
from akshi_mesh.cli.output import progress
from akshi_mesh.cli.parameters import Argument
from akshi_mesh.cli.peer_rows import describe_peer, gap_hints, older_release, remedy_of
from akshi_mesh.cli.session import Session, print_report
from akshi_mesh.commands.node.present_status import present_status
from akshi_mesh.errors import OperatorError, Refused
from akshi_mesh.features.node import operations
from akshi_mesh.features.node.machine_checks import (
    TIME_FORMAT,
    check_advisories,
    check_config,
    check_files,
    check_home,
    check_host,
    check_program,
    isolation_at_start,
    run_check,
)
from akshi_mesh.process.home import shared_cache
from identity.errors import AkshiError

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import AgentInfo, Finding, PeerInfo
    from akshi_mesh.config.model import Config
    from akshi_mesh.features.node.operations import IsolationInfo
    from sandbox.runtimes.scan import HostReport


def doctor(session: Session) -> None:
    """Diagnose the machine and the node, and suggest fixes.

    Example: akshi-node doctor
    """
    findings = list(_findings(session))
    # If a peer's clock disagrees with ours, do not also report the clock as fine.
    if any(found["what"] == "clock" and not found["ok"] for found in findings):
        findings = [found for found in findings if found["what"] != "clock" or not found["ok"]]
    print_report(session, report_of(findings), what="doctor")


def microvm(
    session: Session,
    packages: Annotated[
        list[Path] | None,
        Argument(
            "PACKAGE", help="Debian kernel and busybox-static packages. Default: download with apt."
        ),
    ] = None,
) -> None:
    """Build the microVM image for tier 3 agents, and try to boot it.

    Example: akshi-node microvm
    """
    import trio

    from sandbox.microvm.image import build
    from sandbox.runtimes.native.microvm import MicrovmHost

    host = MicrovmHost(shared_cache(os.environ), allow_emulation=True)  # the probe is not an agent
    with progress("building the image"):
        build(host.image, packages or ())
    with progress("booting a guest"):
        found = trio.run(partial(host.probe, again=True))
    note = ""
    if found.accelerator == "tcg":
        note = "; agents need allow_emulation = true under [sandbox]"
    works = found.accelerator is not None
    tried = passed("guest", found.why + note) if works else failed("guest", found.why, found.remedy)
    print_report(session, report_of([passed("image", str(host.image)), tried]), what="microvm")


def apparmor(session: Session) -> None:
    """Print the AppArmor profile that jails need on Ubuntu.

    Example: akshi-node apparmor > /etc/apparmor.d/akshi-node
    """
    from akshi_mesh.process.installation import installed_command

    program = installed_command()
    if program is None:
        why = "could not find the `akshi-node` executable, which the AppArmor profile applies to"
        raise Refused(why, hint="install the package with pipx or uv")
    folder = re.sub(r'[][*?{}^"\\@,]', r"\\\g<0>", str(program.parent))
    template = Path(__file__).with_name("apparmor.profile").read_text(encoding="utf-8")
    profile = template.replace("FOLDER", folder)
    session.answer({"profile": profile}, text=profile.splitlines())


def _findings(session: Session) -> Iterator[Finding]:
    from akshi_mesh.features.inference.checks import findings as model_findings
    from akshi_mesh.features.inference.checks import helper_findings
    from akshi_mesh.features.node import network_checks
    from akshi_mesh.storage.hold import CONFIRM, read_hold

    yield from check_program()
    yield run_check("home", lambda: _checked(session))
    if session.home.exists:
        yield from check_home(session.home)
        if hold := read_hold(session.home.hold_path):
            yield warned("hold", hold.describe().removesuffix(f": {CONFIRM}"), CONFIRM)
    config: Config | None = None
    try:
        config = session.last_config() if session.home.is_held() else session.config()
    except OperatorError as failure:
        yield failed("configuration", str(failure), failure.hint or "akshi-node config check")
    else:
        yield check_config(config)
        yield from network_checks.certificate_findings(config)
        yield from model_findings(config)
        yield from helper_findings(config, session.home)
        from akshi_mesh.features.proxy.environment import unused_proxy

        if notice := unused_proxy(config):
            yield passed("proxy", notice)
        yield from _labels(session, config)
    yield from _isolation(config)
    yield from check_advisories(session.home, config)
    if session.home.exists:
        from akshi_mesh.commands.service.commands import findings as service_findings

        yield from service_findings(session.home, config)
    yield from _running(session, config)
    if session.home.exists:
        checks = [_fleet_findings, _device_findings]
        if session.assistant:
            checks.append(session.assistant.channel_findings)
        for check in (*checks, _backup_findings):
            with suppress(OperatorError, AkshiError, OSError):  # an earlier finding has the cause
                yield from check(session)


def _device_findings(session: Session) -> Sequence[Finding]:
    from akshi_mesh.features.devices import operations as devices

    if not session.home.is_held():
        return []
    has_declined = session.last_config().mesh.reachable is False
    found = []
    for route in session.call(devices.routes):
        # Not a failure, because these devices do reach each other while the third one is on.
        finding: Finding = {"what": "devices", "ok": True, "why": route.why, "remedy": route.remedy}
        if route.is_own and not has_declined:
            finding["is_warning"] = True
        found.append(finding)
    removals = session.call(devices.removals)
    found += [warned("devices", notice.why, notice.remedy) for notice in removals]
    return found


def _fleet_findings(session: Session) -> Sequence[Finding]:
    from akshi_mesh.features.fleet import operations as fleet
    from identity.files import load_trust

    return session.call(fleet.findings) if load_trust(session.home.path).fleets else []


def _backup_findings(session: Session) -> Sequence[Finding]:
    from akshi_mesh.commands.backups import listing
    from akshi_mesh.features.backups.generations import notices

    return [*notices.findings(session.home_hooks, session.home), *listing.findings(session)]


def _labels(session: Session, config: Config) -> Iterator[Finding]:
    from akshi_mesh.commands.node.label_checks import label_findings
    from akshi_mesh.features.secrets.operations import list_
    from sandbox.rules.endpoint import EndpointRule

    places = [(secret.binding.agent or None, secret.binding.place) for secret in config.secrets]
    if session.home.exists and session.home.is_held():  # offline, the vault may prompt for input
        with suppress(OperatorError):
            places += [(secret.agent, secret.endpoint) for secret in session.call(list_)]
    hosts = []
    for agent, place in places:
        with suppress(AkshiError):  # a secret that is passed to a program has no host
            hosts.append((agent, EndpointRule.parse(place).host))
    return label_findings(config.agents, hosts)


def _checked(session: Session) -> str:
    session.require_home()
    return str(session.home.path)


def _isolation(config: Config | None) -> Iterator[Finding]:
    from akshi_mesh.config.model import Config
    from sandbox.runtimes.scan import scan

    host = scan()
    yield check_host(host)
    yield from check_files()
    yield from _tier_findings(isolation_at_start(config or Config(), host, may_boot=True))
    yield from _workspaces(config or Config(), host)
    yield from _self_test(config or Config(), host)


def _self_test(config: Config, host: HostReport) -> Iterator[Finding]:
    """Check that the sandbox can run a test agent and a database query, and yield the findings."""
    import tempfile

    import structlog
    import trio

    from sandbox.agents.self_test import self_test
    from sandbox.errors import JailMissing

    minimum = config.sandbox.for_workers
    try:
        host.require(minimum)
    except JailMissing:  # already reported by the isolation finding
        return
    try:
        tempfile.gettempdir()
    except FileNotFoundError:  # for example in a read-only container; the node itself needs none
        yield passed("test agent", "not tried: no temporary directory is writable; set TMPDIR")
        return
    before = structlog.get_config()
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # silence the log
    try:
        errors = trio.run(partial(self_test, jail_required=minimum == "jail"))
    finally:
        structlog.configure(**before)
    remedy = (
        "if the machine has free memory and disk space, report a bug and include the `system` line"
    )
    if errors.agent:
        yield failed("test agent", errors.agent, remedy)
        return
    yield passed("test agent", "compiled, made a call and answered")
    if errors.database:
        yield failed("test database", errors.database, remedy)
    else:
        yield passed("test database", "ran a statement")


def _workspaces(config: Config, host: HostReport) -> Iterator[Finding]:
    """Check that the sandbox for coding agents' workspaces works on this machine.

    Success is only reported if some agent has a workspace.
    """
    if host.programs.level != "full":  # already reported by the "programs" finding
        return
    from sandbox.runtimes.native import workspace_jail

    is_needed = any(agent.workspace for agent in config.agents)
    if obstacle := workspace_jail.probe():
        text = f"agents with a workspace cannot run: {obstacle.why}"
        more = f"{text}; to enable them: {obstacle.remedy}"
        yield (
            failed("workspaces", text, obstacle.remedy) if is_needed else passed("workspaces", more)
        )
    elif is_needed:
        yield passed(
            "workspaces", "the workspace jail works, but isolates less than a virtual machine"
        )


def _tier_findings(tiers: Sequence[IsolationInfo]) -> Iterator[Finding]:
    for what, tier in zip(("isolation", "programs", "microvms"), tiers, strict=False):
        text = f"{tier['level'] or 'none'}: {tier['why']}"
        more = f"; for stronger isolation: {tier['remedy']}" if tier["remedy"] else ""
        yield passed(what, text + more) if tier["ok"] else failed(what, text, tier["remedy"])


def _running(session: Session, config: Config | None) -> Iterator[Finding]:
    from importlib import metadata

    from akshi_mesh.api.errors import RESTART
    from akshi_mesh.client import NoNode
    from akshi_mesh.features.node import network_checks

    if not session.home.exists:
        return
    try:
        status = present_status(session)
    except NoNode:
        if config and config.agents and not session.home_hooks.backups.stood_down(session.home):
            why = "not running, so no agent answers and no reminder is sent"
            yield warned("node", why, NoNode.hint)
        else:
            yield passed("node", "not running")
        if config is not None and config.mesh.bind is not None:
            yield network_checks.port_finding(config.mesh.bind.host, config.mesh.bind.port)
        return
    except OperatorError as failure:
        yield failed("node", str(failure), failure.hint)
        return
    running = (
        f"running release {status['version']} as process {status['pid']}, "
        f"{network_checks.listens(status)}"
    )
    installed = metadata.version("akshi-mesh")
    if status["version"] == installed:
        yield passed("node", running)
    else:
        yield warned("node", f"{running}, but this command is release {installed}", RESTART)
    yield from network_checks.address_findings(status, config)
    yield from _inside_node(session)
    if config is not None and config.mesh.brokers:
        yield from _brokers(session)
        yield from _mail(session)
    unreachable_peers = network_checks.unreachable_peers(status, config)
    for peer in status["peers"]:
        name = peer["name"] or peer["did"]
        if peer.get("clock_ahead_ms"):
            why = f"{time.strftime(TIME_FORMAT)}, which differs from the clock of {name}"
            yield failed("clock", why, "if this machine's clock is wrong: timedatectl set-ntp true")
        finding = _peer(peer)
        if peer["did"] in unreachable_peers and peer.get("cause") != "release":
            finding["remedy"] = network_checks.opening(status)
        yield finding
    for journal in status["journals"]:
        for gap in journal.get("warnings", ()):
            yield warned(
                f"journal {journal['name']}", gap["text"], gap["hint"] or "akshi-node peers"
            )
    for agent in status["agents"]:
        yield from _agent(agent)


def _peer(peer: PeerInfo) -> Finding:
    what = f"peer {peer['name'] or peer['did']}"
    state = describe_peer(peer)
    if peer["via"]:
        state = state.replace("linked", f"linked through {peer['via']}", 1)
    is_absent_device = bool(peer.get("device_role")) and peer["state"] != "linked"
    # A laptop is often off.
    if not peer["why"] or (is_absent_device and peer.get("condition") != "unreachable"):
        older = older_release(peer)
        state += older and f"; {older}: {peer['upgrade']}"
        hints = gap_hints(peer, only_warnings=True)
        return warned(what, state, "; ".join(hints)) if hints else passed(what, state)
    remedy = remedy_of(peer) or "akshi-node peers"
    if is_absent_device:
        return warned(what, state, remedy)
    return failed(what, state, remedy)


def _agent(agent: AgentInfo) -> Iterator[Finding]:
    from sandbox.formats.agent_schemas import ADD_TAG, union_warning

    what = f"agent {agent['name']}"
    state = readiness(agent)
    if agent["why"]:
        why = f"{agent['state']}: {agent['why']}"
        if agent["state"] == "starting" and not agent["restarts"]:
            yield passed(what, why)  # nothing has failed, so `why` only reports the progress
        else:
            yield failed(what, why, agent["hint"] or "akshi-node agents list")
    elif lacks := lacks_of(agent):
        yield from (failed(what, f"{lack['state']}: {lack['why']}", lack["hint"]) for lack in lacks)
    elif "import_failure" in agent:
        yield passed(what, f"{agent['state']}, but its import fails: {agent['import_failure']}")
    else:  # failing tasks do not necessarily mean that the agent is broken
        yield passed(what, f"ready, but {describe_readiness(state)}" if state == FAILING else state)
    for database in agent.get("databases", ()):
        if database["why"]:
            why = f"the last login failed: {database['why']}"
            yield warned(f"{database['permission']} of {agent['name']}", why, database["hint"])
    if warning := union_warning(agent.get("input_schema", {})):
        yield warned(f"types of {agent['name']}", warning, ADD_TAG)


def _brokers(session: Session) -> Iterator[Finding]:
    from akshi_mesh.features.node import network_checks
    from akshi_mesh.features.peers.operations import brokers

    try:
        found = session.call(brokers)
    except OperatorError as failure:
        yield failed("broker", str(failure), failure.hint)
        return
    for broker in found:
        if broker.why:
            yield failed("broker", broker.why, broker.hint)
        else:
            yield network_checks.broker_finding(
                broker.url, broker.version, is_unsafe=broker.is_unsafe
            )


def _mail(session: Session) -> Iterator[Finding]:
    """Check whether each broker stores mail. The check passes if at least one broker does."""
    from akshi_mesh.features.mail.operations import status

    found = session.call(status)
    works = any(not box.why for box in found.boxes)
    for box in found.boxes:
        why = f"mail is unavailable at {box.url}: {box.why}"
        yield passed("mail", box.words) if works else failed("mail", why, box.hint)


def _engine_in_node(findings: list[Finding]) -> Iterator[Finding]:
    """Warn if the running node loaded another engine than the one that is selected now."""
    from akshi_mesh.process.advisories import engine_finding

    for found in findings:
        if found["what"] == "engine" and found["why"] != engine_finding()["why"]:
            why = f"{found['why']}, until the node restarts"
            yield warned("engine in the node", why, "akshi-node restart")


def _inside_node(session: Session) -> Iterator[Finding]:
    """Run checks inside the node's process, which systemd may restrict more than this command."""
    try:
        report = session.call(operations.machine, again=True)
    except OperatorError as failure:
        yield failed("node", str(failure), failure.hint)
        return
    yield from (found for found in report["findings"] if found["what"] == "control group")
    yield from _engine_in_node(report["findings"])
    files = [found for found in report["findings"] if found["what"] == "files"]
    for found in (*files, *_tier_findings(report["isolation"])):
        if not found["ok"]:
            yield {**found, "what": f"{found['what']} in the node"}
