"""Check the machine, its isolation and the home, for `doctor` and for a running node."""

import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from akshi_mesh.api.findings import failed, passed
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.node.network_checks import certificate_findings
from akshi_mesh.process.crash import describe_crash, last_crash
from akshi_mesh.process.home import DATABASE_LOST, LOSS_REMEDY, shared_cache
from identity.errors import AkshiError

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.features.node.operations import IsolationInfo, MachineReport
    from akshi_mesh.process.home import Home
    from sandbox.agent_spec import AgentSpec
    from sandbox.runtimes.scan import HostReport

DISK_FREE_BYTES_MIN = 64 << 20  # the 16 MiB disk reserve, plus headroom
# Earlier times predate this software. Such a clock breaks certificate and expiry checks.
CLOCK_MS_MIN = 1_790_000_000_000
TIME_FORMAT = "%Y-%m-%d %H:%M:%S %Z"


def examined(home: Home, config: Config, *, at_ms: int) -> MachineReport:
    """Check the machine's sandbox support, the node's home directory and its configuration.

    `at_ms` is the timestamp for the returned report. This blocks for about 50 ms.
    """
    from sandbox.runtimes.scan import scan

    host = scan()
    findings = [
        *check_program(),
        *check_home(home),
        check_config(config),
        check_host(host),
        *check_files(),
    ]
    findings += _control_group()
    findings += certificate_findings(config)
    findings += check_advisories(home, config)
    return {"at_ms": at_ms, "isolation": isolation_at_start(config, host), "findings": findings}


def isolation_at_start(
    config: Config, host: HostReport, *, may_boot: bool = False
) -> list[IsolationInfo]:
    """Return the isolation available for WebAssembly components, native programs and microVMs.

    A test microVM boots only if `may_boot` is true.
    """
    programs = _programs(config.agents, host)
    microvms = _microvms(config, programs, may_boot=may_boot)
    return [_components(config, host), programs, microvms]


def check_program() -> Iterator[Finding]:
    from importlib import metadata  # loads 40 modules

    from sandbox.rules.links import detector_fault

    yield passed("python", f"{sys.version.split()[0]}, akshi-mesh {metadata.version('akshi-mesh')}")
    yield _clock()
    if fault := detector_fault():
        why = f"{fault}, so every text counts as having a link, and more calls need approval"
        yield failed("link detection", why, "reinstall Akshi in its clone: pipx install --force .")


def check_config(config: Config) -> Finding:
    notes = f", {len(config.notes)} note(s): akshi-node config check" if config.notes else ""
    return passed("configuration", (config.source or "none, all defaults") + notes)


def check_home(home: Home) -> Iterator[Finding]:
    from akshi_mesh.process.home import did_of
    from identity.files import load_trust

    yield run_check("key", lambda: str(did_of(home)))
    yield run_check("trust", lambda: f"{len(load_trust(home.path))} trusted")
    yield run_check("api token", lambda: "present" if home.api_token() else "")
    if home.has_lost_database:
        yield failed("database", DATABASE_LOST, LOSS_REMEDY)
    if crash := last_crash(home):  # a past crash does not mean that anything is wrong now
        yield passed("last crash", describe_crash(crash))
    free = shutil.disk_usage(home.path).free
    enough = free >= DISK_FREE_BYTES_MIN
    text = f"{free >> 20} MiB free"
    yield passed("disk", text) if enough else failed("disk", text, "free some disk space")
    if os.access(home.path, os.W_OK):
        yield passed("writable", "yes")
    else:
        yield failed("writable", f"{home.path} is read-only", "make the home writable")


def _clock() -> Finding:
    now_ms = time.time_ns() // 1_000_000
    if now_ms < CLOCK_MS_MIN:
        return failed("clock", "the system time is too far in the past", "set the clock")
    return passed("clock", time.strftime(TIME_FORMAT))


def _control_group() -> Iterator[Finding]:
    """Report whether this process can create a cgroup for each agent with a workspace."""
    from sandbox.jail.group import own_unit
    from sandbox.kernel import libc

    if not libc.LINUX:
        return
    if unit := own_unit():
        why = f"each agent with a workspace gets its own cgroup, in {Path(unit).name}"
    else:
        why = (
            "none, so memory_mb of agents with a workspace is enforced by the node instead of "
            "the kernel; to get a cgroup (requires cgroup v2): akshi-node service install"
        )
    yield passed("control group", why)


def check_host(host: HostReport) -> Finding:
    spaces = "yes" if host.user_namespaces else "no"
    if host.programs.level == "full" and not host.user_namespaces:
        spaces = "only for root"
    kvm = "yes" if host.kvm else "no"
    system = f"{host.system} {host.kernel} {host.machine}"
    return passed(
        "system", f"{system}, wasmtime {host.wasmtime}, namespaces {spaces}, /dev/kvm {kvm}"
    )


def check_advisories(home: Home, config: Config | None) -> Iterator[Finding]:
    from akshi_mesh.process.advisories import doctor_finding, engine_finding

    yield engine_finding()
    yield doctor_finding(home, config.agents if config else ())


def check_files() -> Iterator[Finding]:
    """Yield a failure if openat2, which agents' file access depends on, is unavailable."""
    from sandbox.kernel import libc

    if libc.LINUX and not libc.has_openat2():
        why = "agents cannot read files: the kernel is older than 5.6, or a filter denies openat2"
        yield failed("files", why, "under systemd, regenerate the unit: akshi-node service install")


def _components(config: Config, host: HostReport) -> IsolationInfo:
    """Return the isolation available for WebAssembly components (tier 1)."""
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


def _programs(agents: Sequence[AgentSpec], host: HostReport) -> IsolationInfo:
    """Return the isolation available for native programs (tier 2), and whether `agents` can run."""
    from sandbox.runtimes.obstacles import DEVELOP_WITHOUT_JAIL

    found = host.programs
    remedies = [found.remedy] if found.remedy else []
    has_servers = any(server.argv for agent in agents for server in agent.mcp_servers)
    has_programs = any(agent.is_native for agent in agents)
    why = f"{found.why}; {_verdict(2, works=found.level == 'full', is_needed=has_programs)}"
    if found.level is None:
        remedies.append("run MCP servers on another machine, and configure them by url")
        if has_servers:
            why += "; local MCP servers cannot run"
    if found.level != "full":
        remedies.append(DEVELOP_WITHOUT_JAIL)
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
        return f"tier {tier} agents {'can' if works else 'cannot'} run"
    return f"tier {tier} is not available, and no agent needs it"


def _microvms(config: Config, programs: IsolationInfo, *, may_boot: bool) -> IsolationInfo:
    """Return the isolation available for microVMs (tier 3).

    A test VM is booted only if `may_boot` is true and some agent uses tier 3.
    """
    import trio

    from sandbox.runtimes.native.microvm import MicrovmHost, MicrovmSupport

    is_needed = any(agent.tier == 3 for agent in config.agents)
    host = MicrovmHost(shared_cache(os.environ), allow_emulation=config.sandbox.allow_emulation)
    if programs["level"] != "full":
        found = MicrovmSupport(None, "QEMU needs the tier 2 jail", "fix tier 2 first")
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


def run_check(what: str, check: Callable[[], str]) -> Finding:
    try:
        return passed(what, check())
    except (OperatorError, OSError, AkshiError) as failure:
        return failed(what, str(failure), getattr(failure, "hint", None) or "")
