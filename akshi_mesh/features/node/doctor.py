"""`doctor`: check the machine, the home and the configuration of a node.

`examined` works in a running node; the command also works without one, and without a home.
"""

import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from akshi_mesh.api.readiness import FAILING, in_words, lacks_of, readiness
from akshi_mesh.cli.output import progress
from akshi_mesh.cli.parameters import Argument
from akshi_mesh.cli.peer_rows import older_release
from akshi_mesh.cli.session import Session, print_report
from akshi_mesh.errors import OperatorError, Refused
from akshi_mesh.features.node import network_checks, operations
from akshi_mesh.hooks import home_hooks
from akshi_mesh.process.home import DATABASE_LOST, LOSS_REMEDY, shared_cache
from identity.errors import AkshiError

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import AgentInfo, CheckReport, Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.features.node.operations import IsolationInfo, MachineReport
    from akshi_mesh.process.home import Home
    from sandbox.agent_spec import AgentSpec
    from sandbox.runtimes.scan import HostReport

DISK_FREE_BYTES_MIN = 64 << 20  # 16 MiB stay reserved for stop and revocation, and room to breathe
# Certificates and expiries are of no use to a clock that stands before this program was made.
CLOCK_MS_MIN = 1_790_000_000_000
_TIME_FORMAT = "%Y-%m-%d %H:%M:%S %Z"


def doctor(session: Session) -> None:
    """Find problems of the machine and the node, with remedies.

    Example: akshi-node doctor
    """
    findings = list(_findings(session))
    if any(found["what"] == "clock" and not found["ok"] for found in findings):
        findings = [found for found in findings if found["what"] != "clock" or not found["ok"]]
    report: CheckReport = {"ok": all(found["ok"] for found in findings), "findings": findings}
    print_report(session, report, what="doctor")


def microvm(
    session: Session,
    packages: Annotated[
        list[Path] | None,
        Argument("PACKAGE", help="Debian's kernel and busybox-static; else apt fetches them."),
    ] = None,
) -> None:
    """Build the image for agents of tier 3, and try to boot it.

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
    note = "; agents need allow_emulation = true under [sandbox]" * (found.accelerator == "tcg")
    works = found.accelerator is not None
    tried = _passed("guest", found.why + note) if works else _bad("guest", found.why, found.remedy)
    findings = [_passed("image", str(host.image)), tried]
    print_report(session, {"ok": works, "findings": findings}, what="microvm")


def apparmor(session: Session) -> None:
    """Print the AppArmor profile that jails need on Ubuntu.

    Example: akshi-node apparmor > /etc/apparmor.d/akshi-node
    """
    from akshi_mesh.process.installation import installed_command

    program = installed_command()
    if program is None:
        why = "the profile is for the program akshi-node, which this installation lacks"
        raise Refused(why, hint="install the package with pipx or uv")
    folder = re.sub(r'[][*?{}^"\\@,]', r"\\\g<0>", str(program.parent))
    template = Path(__file__).with_name("apparmor.profile").read_text(encoding="utf-8")
    profile = template.replace("FOLDER", folder)
    session.answer({"profile": profile}, text=profile.splitlines())


def _findings(session: Session) -> "Iterator[Finding]":
    yield from _program()
    yield _try("home", lambda: _checked(session))
    if session.home.exists:
        yield from _home(session.home)
    config: Config | None = None
    try:
        config = session.last_config() if session.home.is_held() else session.config()
    except OperatorError as failure:
        yield _bad("configuration", str(failure), failure.hint or "akshi-node config check")
    else:
        yield _configured(config)
        yield from home_hooks().model_findings(config)
        yield from _labels(session, config)
    yield from _isolation(config)
    yield from _advisories(session.home, config)
    if session.home.exists:
        yield from home_hooks().service_findings(session.home)
    yield from _running(session, config)
    if session.home.exists:
        with suppress(OperatorError, AkshiError, OSError):  # a line above has the reason
            yield from home_hooks().fleet_findings(session)


def examined(home: "Home", config: "Config", *, at_ms: int) -> "MachineReport":
    """Return what this process finds out about its machine. Blocks for about 50 ms."""
    from sandbox.runtimes.scan import scan

    host = scan()
    findings = [*_program(), *_home(home), _configured(config), _host(host), *_files()]
    findings += _control_group()
    findings += _advisories(home, config)
    return {"at_ms": at_ms, "isolation": isolation_at_start(config, host), "findings": findings}


def isolation_at_start(
    config: "Config", host: "HostReport", *, may_boot: bool = False
) -> "list[IsolationInfo]":
    """Return the three tiers. Only with `may_boot` is a microVM tried."""
    programs = _programs(config.agents, host)
    microvms = _microvms(config, programs, may_boot=may_boot)
    return [_components(config, host), programs, microvms]


def _program() -> "Iterator[Finding]":
    from importlib import metadata  # loads 40 modules

    yield _passed(
        "python", f"{sys.version.split()[0]}, akshi-mesh {metadata.version('akshi-mesh')}"
    )
    yield _clock()


def _configured(config: "Config") -> "Finding":
    notes = f", {len(config.notes)} to know: akshi-node config check" if config.notes else ""
    return _passed("configuration", (config.source or "none, all defaults") + notes)


def _labels(session: Session, config: "Config") -> "Iterator[Finding]":
    from akshi_mesh.features.node.label_checks import label_findings
    from akshi_mesh.features.secrets.operations import list_
    from sandbox.rules.endpoint import EndpointRule

    places = [(one.binding.agent or None, one.binding.place) for one in config.secrets]
    if session.home.exists and session.home.is_held():  # else the vault may want a passphrase
        with suppress(OperatorError):
            places += [(one.agent, one.endpoint) for one in session.call(list_)]
    hosts = []
    for agent, place in places:
        with suppress(AkshiError):  # the secret of a program has no host
            hosts.append((agent, EndpointRule.parse(place).host))
    return label_findings(config.agents, hosts)


def _home(home: "Home") -> "Iterator[Finding]":
    from akshi_mesh.process.home import did_of
    from identity.files import load_trust

    yield _try("key", lambda: str(did_of(home)))
    yield _try("trust", lambda: f"{len(load_trust(home.path))} trusted")
    yield _try("api token", lambda: "there" if home.api_token() else "")
    if home.has_lost_database:
        yield _bad("database", DATABASE_LOST, LOSS_REMEDY)
    free = shutil.disk_usage(home.path).free
    enough = free >= DISK_FREE_BYTES_MIN
    text = f"{free >> 20} MiB free"
    yield _passed("disk", text) if enough else _bad("disk", text, "free some disk space")
    writable = os.access(home.path, os.W_OK)
    yield (
        _passed("writable", "yes")
        if writable
        else _bad("writable", f"{home.path} is read-only", "make the home writable")
    )


def _checked(session: Session) -> str:
    session.require_home()
    return str(session.home.path)


def _clock() -> "Finding":
    now_ms = time.time_ns() // 1_000_000
    if now_ms < CLOCK_MS_MIN:
        return _bad("clock", "it shows a time before this program existed", "set the clock")
    return _passed("clock", time.strftime(_TIME_FORMAT))


def _isolation(config: "Config | None") -> "Iterator[Finding]":
    from akshi_mesh.config.model import Config
    from sandbox.runtimes.scan import scan

    host = scan()
    yield _host(host)
    yield from _files()
    yield from _tier_findings(isolation_at_start(config or Config(), host, may_boot=True))
    yield from _workspaces(config or Config(), host)
    yield from _self_test(config or Config(), host)


def _self_test(config: "Config", host: "HostReport") -> "Iterator[Finding]":
    """Yield whether an agent and its database really work."""
    import tempfile

    import structlog
    import trio

    from sandbox.agents.self_test import self_test
    from sandbox.errors import JailMissing

    minimum = config.sandbox.for_workers
    try:
        host.require(minimum)
    except JailMissing:  # the finding about isolation says why
        return
    try:
        tempfile.gettempdir()
    except FileNotFoundError:  # as in a read-only container; a node needs none
        yield _passed("test agent", "not tried: no temporary directory is writable; set TMPDIR")
        return
    before = structlog.get_config()
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
    try:
        errors = trio.run(partial(self_test, jail_required=minimum == "jail"))
    finally:
        structlog.configure(**before)
    remedy = "if the machine has free memory and disk space, report this with the line `system`"
    if errors.agent:
        yield _bad("test agent", errors.agent, remedy)
        return
    yield _passed("test agent", "compiled, made a call and answered")
    if errors.database:
        yield _bad("test database", errors.database, remedy)
    else:
        yield _passed("test database", "ran a statement")


def _control_group() -> "Iterator[Finding]":
    """Yield whether this process can give a control group to each agent with a workspace."""
    from sandbox.jail.group import own_unit
    from sandbox.kernel import libc

    if not libc.LINUX:
        return
    if unit := own_unit():
        why = f"each agent with a workspace gets its own, in {Path(unit).name}"
    else:
        why = (
            "none, so only the node enforces memory_mb of an agent with a workspace;"
            " to get one: akshi-node service install, with cgroup v2"
        )
    yield _passed("control group", why)


def _workspaces(config: "Config", host: "HostReport") -> "Iterator[Finding]":
    """Yield whether the wider jail works, if an agent needs it or only it is refused."""
    if host.programs.level != "full":  # the finding about programs says why
        return
    from sandbox.runtimes.native import wider

    is_needed = any(agent.workspace for agent in config.agents)
    if obstacle := wider.probe():
        text = f"agents with a workspace cannot run: {obstacle.why}"
        more = f"{text}; to get them: {obstacle.remedy}"
        yield (
            _bad("workspaces", text, obstacle.remedy) if is_needed else _passed("workspaces", more)
        )
    elif is_needed:
        yield _passed("workspaces", "the wider jail works, which is weaker than a virtual machine")


def _tier_findings(tiers: "Sequence[IsolationInfo]") -> "Iterator[Finding]":
    for what, one in zip(("isolation", "programs", "microvms"), tiers, strict=False):
        text = f"{one['level'] or 'none'}: {one['why']}"
        more = f"; to get more: {one['remedy']}" if one["remedy"] else ""
        yield _passed(what, text + more) if one["ok"] else _bad(what, text, one["remedy"])


def _host(host: "HostReport") -> "Finding":
    spaces = "yes" if host.user_namespaces else "no"
    if host.programs.level == "full" and not host.user_namespaces:
        spaces = "only for root"
    kvm = "yes" if host.kvm else "no"
    system = f"{host.system} {host.kernel} {host.machine}"
    return _passed(
        "system", f"{system}, wasmtime {host.wasmtime}, namespaces {spaces}, /dev/kvm {kvm}"
    )


def _advisories(home: "Home", config: "Config | None") -> "Iterator[Finding]":
    from akshi_mesh.process.advisories import advisory_findings, feature_users

    users = feature_users(home, config.agents if config else ())
    return advisory_findings(home.advisories_path, users)


def _files() -> "Iterator[Finding]":
    """Yield a problem if this process cannot open files in the way that it does for agents."""
    from sandbox.kernel import libc

    if libc.LINUX and not libc.has_openat2():
        why = "agents cannot read files: the kernel is older than 5.6, or a filter denies openat2"
        yield _bad("files", why, "under systemd, renew the unit: akshi-node service install")


def _components(config: "Config", host: "HostReport") -> "IsolationInfo":
    """Return the isolation of agents."""
    from sandbox.errors import JailMissing
    from sandbox.kernel import libc
    from sandbox.runtimes import obstacles
    from sandbox.runtimes.scan import CHOOSE_WASM, ELSEWHERE

    why = host.why
    remedy = ""
    is_enough = True
    level: str = host.level
    try:
        host.require(config.sandbox.for_workers)
    except JailMissing as missing:
        why = missing.why
        is_enough = not (libc.LINUX or config.agents)
        level = level if libc.LINUX else ""
    if host.level == "wasm" and not level:
        why = "macOS has no jail for agents"
        remedy = f"{CHOOSE_WASM}; or {ELSEWHERE}"
    elif not libc.LINUX:
        remedy = ELSEWHERE
    elif host.level != "jail":
        remedy = (
            "run the node on Linux, on x86-64 or ARM64, where seccomp is allowed;"
            ' or write minimum = "process" under [sandbox] to run agents without the jail'
        )
    elif not host.landlock_abi:
        remedy = obstacles.of_landlock().remedy
    return {
        "tier": 1,
        "kind": "components",
        "ok": is_enough,
        "level": level,
        "why": why,
        "remedy": remedy,
    }


def _programs(agents: "Sequence[AgentSpec]", host: "HostReport") -> "IsolationInfo":
    """Return the isolation of native programs, and whether it is enough for those of `agents`."""
    found = host.programs
    remedies = [found.remedy] if found.remedy else []
    has_servers = any(server.argv for agent in agents for server in agent.mcp_servers)
    has_programs = any(agent.command for agent in agents)
    why = f"{found.why}; {_verdict(2, works=found.level == 'full', is_needed=has_programs)}"
    if found.level is None:
        remedies.append("run MCP servers elsewhere, and give their url")
        why += "; local MCP servers cannot run" * has_servers
    return {
        "tier": 2,
        "kind": "programs",
        "ok": found.level == "full" or not (has_programs or (has_servers and not found.level)),
        "level": found.level or "",
        "why": why,
        "remedy": "; or ".join(remedies),
    }


def _verdict(tier: int, *, works: bool, is_needed: bool) -> str:
    if works or is_needed:
        return f"agents of tier {tier} {'can' if works else 'cannot'} run"
    return f"tier {tier} is not available, and no agent needs it"


def _microvms(config: "Config", programs: "IsolationInfo", *, may_boot: bool) -> "IsolationInfo":
    """Return the isolation of tier 3. A guest boots only for a configuration that needs one."""
    import trio

    from sandbox.runtimes.native.microvm import MicrovmHost, MicrovmSupport

    is_needed = any(agent.tier == 3 for agent in config.agents)
    host = MicrovmHost(shared_cache(os.environ), allow_emulation=config.sandbox.allow_emulation)
    if programs["level"] != "full":
        found = MicrovmSupport(None, "QEMU needs the jail of tier 2", "get tier 2 first")
    else:
        found = trio.run(host.probe) if may_boot and is_needed else host.known()
    works = found.accelerator is not None
    return {
        "tier": 3,
        "kind": "microvms",
        "ok": works or not is_needed,
        "level": {"kvm": "kvm", "tcg": "emulation", None: ""}[found.accelerator],
        "why": f"{found.why}; {_verdict(3, works=works, is_needed=is_needed)}",
        "remedy": found.remedy,
    }


def _running(session: Session, config: "Config | None") -> "Iterator[Finding]":
    from akshi_mesh.client import NoNode

    if not session.home.exists:
        return
    try:
        status = session.call(operations.status)
    except NoNode:
        yield _passed("node", "does not run")
        if config is not None and config.mesh.listen is not None:
            yield network_checks.port_finding(config.mesh.listen.host, config.mesh.listen.port)
        return
    except OperatorError as failure:
        yield _bad("node", str(failure), failure.hint)
        return
    yield _passed("node", f"runs as process {status['pid']}, {network_checks.listens(status)}")
    yield from network_checks.address_findings(status, config)
    yield from _inside_node(session)
    if config is not None and config.mesh.brokers:
        yield from _brokers(session)
        yield from _mail(session)
    locked_out = network_checks.locked_out(status, config)
    for peer in status["peers"]:
        name = peer["name"] or peer["did"]
        if peer.get("clock_ahead_ms"):
            why = f"{time.strftime(_TIME_FORMAT)}, which differs from the clock of {name}"
            yield _bad("clock", why, "if it is wrong: timedatectl set-ntp true")
        if not peer["why"]:
            older = older_release(peer)
            state = f"{peer['state']} through {peer['via']}" if peer["via"] else peer["state"]
            yield _passed(f"peer {name}", state + (older and f"; {older}: {peer['upgrade']}"))
        else:
            remedy = peer["hint"] or "akshi-node peers"
            if peer["did"] in locked_out:
                remedy = network_checks.opening(status)
            yield _bad(f"peer {name}", f"{peer['state']}: {peer['why']}", remedy)
    for agent in status["agents"]:
        yield from _agent(agent)


def _agent(agent: "AgentInfo") -> "Iterator[Finding]":
    what = f"agent {agent['name']}"
    state = readiness(agent)
    if agent["why"]:
        why = f"{agent['state']}: {agent['why']}"
        yield _bad(what, why, agent["hint"] or "akshi-node agents list")
    elif lacks := lacks_of(agent):
        yield from (_bad(what, f"{one['state']}: {one['why']}", one["hint"]) for one in lacks)
    else:  # tasks may fail by their own fault
        yield _passed(what, f"ready, but {in_words(state)}" if state == FAILING else state)


def _brokers(session: Session) -> "Iterator[Finding]":
    from akshi_mesh.feature import has

    if not has("peers", "operations"):
        return
    from akshi_mesh.features.peers.operations import brokers

    try:
        found = session.call(brokers)
    except OperatorError as failure:
        yield _bad("broker", str(failure), failure.hint)
        return
    for one in found:
        if one.why:
            yield _bad("broker", one.why, one.hint)
        else:
            yield network_checks.broker_finding(one.url, one.version, is_unsafe=one.is_unsafe)


def _mail(session: Session) -> "Iterator[Finding]":
    """Yield whether each broker keeps mail. One that does not is no fault if another does."""
    from akshi_mesh.feature import has

    if not has("mail", "operations"):
        return
    from akshi_mesh.features.mail.operations import status

    try:
        found = session.call(status)
    except OperatorError:  # a node of an earlier release still runs
        return
    works = any(not box.why for box in found.boxes)
    for box in found.boxes:
        why = f"no mail at {box.url}: {box.why}"
        yield _passed("mail", box.words) if works else _bad("mail", why, box.hint)


def _inside_node(session: Session) -> "Iterator[Finding]":
    """Yield the problems that the running node finds: systemd may restrict it more."""
    try:
        report = session.call(operations.machine, again=True)
    except OperatorError as failure:
        yield _bad("node", str(failure), failure.hint)
        return
    yield from (found for found in report["findings"] if found["what"] == "control group")
    files = [found for found in report["findings"] if found["what"] == "files"]
    for found in (*files, *_tier_findings(report["isolation"])):
        if not found["ok"]:
            yield {**found, "what": f"{found['what']} in the node"}


def _try(what: str, check: Callable[[], str]) -> "Finding":
    try:
        return _passed(what, check())
    except (OperatorError, OSError, AkshiError) as failure:
        return _bad(what, str(failure), getattr(failure, "hint", None) or "")


def _passed(what: str, why: str) -> "Finding":
    return {"what": what, "ok": True, "why": why, "remedy": ""}


def _bad(what: str, why: str, remedy: str) -> "Finding":
    return {"what": what, "ok": False, "why": why, "remedy": remedy}
