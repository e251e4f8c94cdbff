"""Top-level commands that manage the node, such as `status`, `stop` and `fsck`."""

import contextlib
import os
import shlex
import signal
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import click

from akshi_mesh.api.findings import passed, report_of
from akshi_mesh.api.readiness import lacks_of
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.in_flight import note_in_flight_calls
from akshi_mesh.cli.journal_rows import offers_of, scope_of, shares_of
from akshi_mesh.cli.output import progress
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.peer_rows import peer_row, print_remedies
from akshi_mesh.cli.ready import print_ready
from akshi_mesh.cli.session import (
    HOLDER_TIMEOUT_S,
    LOCK_TIMEOUT_S,
    RETRY_S,
    Session,
    command,
    print_report,
)
from akshi_mesh.cli.shortened import note_shortened
from akshi_mesh.commands.node.doctor import apparmor, doctor, microvm
from akshi_mesh.commands.node.present_status import present_status
from akshi_mesh.errors import CommandFailed, Refused, Unreachable, UsageError
from akshi_mesh.features.node import operations
from akshi_mesh.features.node.operations import ConfigChange, Reloaded
from akshi_mesh.presentation import diagnostics, human
from akshi_mesh.process.crash import crash_warnings, last_crash
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.home import LINUX, Home, HomeBusy

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import (
        AgentInfo,
        CheckReport,
        DiskInfo,
        Finding,
        LoopInfo,
        NodeStatus,
        OwnMembership,
        PoolInfo,
        TaskCounts,
    )

MIB = 1 << 20
# `stop` is the kill switch: a node that does not respond promptly is killed.
STOP_ANSWER_S = 1.0
STOP_END_S = 1.0
GIVE_UP_S = 10.0  # even SIGKILL does not end a process that is blocked on disk I/O
POLL_S = 0.005
SECOND_SIGNAL_S = 0.02  # the kernel merges identical signals that are pending together
RESTART_S = 300.0  # matches the systemd unit; the user may have to type a passphrase
_RUN = "to see why: akshi-node run"
LINES_SHOWN = 200  # existing log lines that `logs` prints
TAIL_BYTES = 1 << 20
FOLLOW_S = 0.3


def register(app: click.Group) -> None:
    command(app, "stop")(stop)
    command(app, "restart")(restart)
    command(app, "status")(status)
    operation_command(app, operations.reload, _print_changes)
    command(app, "doctor")(doctor)
    command(app, "microvm")(microvm)
    command(app, "apparmor")(apparmor)
    command(app, "logs")(logs)
    command(app, "fsck")(fsck)


def status(
    session: Session,
    *,
    approvals: Annotated[
        bool, Option("--approvals", help="Show only pending approval requests.")
    ] = False,
) -> None:
    """Show the state of the running node.

    Example: akshi-node status
    """
    if approvals:
        from akshi_mesh.commands.approvals.commands import list_approvals

        list_approvals(session)
        return
    try:
        now = present_status(session)
    except Unreachable:
        from akshi_mesh.storage.hold import read_hold
        from sync.storage.migrations import protected_copy

        if hold := read_hold(session.home.hold_path):
            output.note(hold.describe())
        for warning in crash_warnings(last_crash(session.home)):
            output.note(warning)
        _note_kept_database(protected_copy(session.home.database_path))
        raise
    if session.as_json:
        output.print_json(now)
        return
    output.print_table(_status_rows(now))
    for peer in now["peers"]:
        output.print_table([peer_row(peer)], indent="peer     ")
    print_remedies(now["peers"], running="akshi-node status")
    for agent in now["agents"]:
        state = f"{agent['state']}: {agent['why']}" if agent["why"] else agent["state"]
        waiting = output.task_counts(
            agent["tasks_running"], agent["tasks_waiting"], agent.get("tasks_parked", 0)
        )
        row = (agent["name"], state, waiting, _describe_usage(agent))
        output.print_table([row], indent="agent    ")
    output.print_table(map(_pool_row, now.get("pools", ())), indent="pool     ")
    for journal in now["journals"]:
        entries = human.plural(journal["entries"], "entry")
        frozen = f", {journal['frozen']} frozen by a fork" if journal["frozen"] else ""
        offered = f", {text}" if (text := offers_of(journal)) else ""
        shares = f", {text}" if (text := shares_of(journal)) else ""
        has = entries + frozen + shares + offered
        output.print_table([(journal["name"], scope_of(journal), has)], indent="journal  ")
    for warning in now["warnings"]:
        output.note(warning)
    _note_kept_database(now.get("kept_database"))
    if now["agents"]:
        _note_unready_agents(now["agents"])
        _note_failed_logins(now["agents"])
        from akshi_mesh.commands.agents.commands import note_changed

        note_changed(session, thorough=False)


def _note_kept_database(path: Path | str | None) -> None:
    if path:
        output.note(
            f"{path} may have the only copy of conversations that release 0.8 deleted, and also "
            "keeps what you have erased since; move it elsewhere, or delete it"
        )


def _pool_row(pool: PoolInfo) -> tuple[str, str, str]:
    age = f" for up to {human.duration(pool['waiting_s'])}" if pool["waiting"] else ""
    last = f" (akshi-node why {pool['last_failed'][:8]})" if pool["failed"] else ""
    return (
        pool["name"],
        f"{pool['waiting']} waiting{age}, {pool['assigned']} assigned",
        f"{pool['completed']} completed, {pool['failed']} failed{last}",
    )


def _note_unready_agents(agents: list[AgentInfo]) -> None:
    lacks = [(agent["name"], lack) for agent in agents for lack in lacks_of(agent)]
    for name, lack in lacks:
        output.note(f"{name} is not ready: {lack['why']}")
    for hint in dict.fromkeys(lack["hint"] for _, lack in lacks if lack["hint"]):
        output.hint(hint)


def _note_failed_logins(agents: list[AgentInfo]) -> None:
    for agent in agents:
        for database in agent.get("databases", ()):
            if database["why"]:
                login = f"the last login to {database['permission']} for {agent['name']}"
                output.note(f"{login} failed: {database['why']}")
            if database["hint"]:
                output.hint(database["hint"])


def _describe_usage(agent: AgentInfo) -> str:
    calls, refused = (sum(counts.values()) for counts in (agent["calls"], agent["calls_refused"]))
    return (
        f"{agent['memory_bytes'] / MIB:.1f} MiB, {agent['fuel_used']} fuel, "
        f"{agent['run_seconds']:g} s, {calls} calls ({refused} refused)"
    )


def _disk(disk: DiskInfo) -> str:
    free = "" if disk["free_bytes"] is None else f", {human.size(disk['free_bytes'])} free"
    parts = ", ".join(f"{name} {human.size(count)}" for name, count in disk["parts"].items())
    return f"{human.size(disk['used_bytes'])} used{free}: {parts or 'not measured yet'}"


def _member(own: OwnMembership) -> str:
    tags = f"tags {' '.join(own['tags'])}" if own["tags"] else "no tags"
    return f"{own['name']}, {tags}, until {human.when(own['until_ms'])}"


def _status_rows(now: NodeStatus) -> list[tuple[str, str]]:
    sandbox = now["sandbox"]
    why = f" ({sandbox['why']})" if sandbox["why"] else ""
    refusals = ", ".join(f"{name} {count}" for name, count in sorted(now["refusals"].items()))
    dropped = now["log_lines_dropped"]
    return [
        ("node   ", now["did"]),
        *([("member ", _member(own))] if (own := now.get("member")) else []),
        ("home   ", now["home"]),
        ("address", f"{now['listen'] or 'not listening'}, network {now['network']}"),
        ("up     ", f"{human.duration(now['up_s'])}, ready in {now['start_to_ready_s']:.2f} s"),
        ("sandbox", f"{sandbox['level']}, minimum {sandbox['minimum']}{why}"),
        ("tasks  ", _counts(now["tasks"])),
        ("refused", refusals or "nothing"),
        ("loop   ", _describe_stalls(now["loop"])),
        *([("disk   ", _disk(now["disk"]))] if now.get("disk") else []),
        *([("backup ", output.describe_last_copy(last))] if (last := now.get("last_copy")) else []),
        *(
            [("log    ", f"{dropped} lines were dropped because stderr was blocked or unwritable")]
            if dropped
            else []
        ),
        ("pending", _waiting(now["approvals_waiting"])),
    ]


def _describe_stalls(loop: LoopInfo) -> str:
    """Describe how often, and where, the event loop was blocked."""
    worst = loop["worst"]
    if worst is None:
        return "never blocked"
    often = "once, for" if loop["held"] == 1 else f"{loop['held']} times, at most"
    return f"blocked {often} {worst['ms']} ms (in {worst['place']})"


def _waiting(count: int) -> str:
    command = diagnostics.with_home_options("akshi-node approvals list")
    return human.plural(count, "approval request") + (f" ({command})" if count else "")


def _counts(counts: TaskCounts) -> str:
    return (
        f"{counts['sent']} sent = {counts['acknowledged']} acknowledged + {counts['queued']} queued"
        f" + {counts['expired']} expired + {counts['refused']} refused"
    )


def _print_changes(reloaded: Reloaded) -> None:
    for note in reloaded.notes:
        output.note(note)
    if reloaded.changes:
        output.print_table(map(_change_row, reloaded.changes))
    else:
        output.note("nothing has changed in the configuration")


def _change_row(change: ConfigChange) -> tuple[str, ...]:
    values = [f"-{text}" for text in change.lost] + [f"+{text}" for text in change.gained]
    return (change.how, change.subject, change.setting, " ".join(values))


def stop(session: Session) -> None:
    """Stop the node and all its agents immediately. Running tasks are interrupted.

    Example: akshi-node stop
    """
    from akshi_mesh.api.errors import BadToken
    from akshi_mesh.client import Client, NoNode

    if session.home.exists:
        session.home.check()
    began = time.monotonic()
    busy = _busy(session.home) if session.home.exists else None
    while busy and _is_command(busy) and time.monotonic() - began < HOLDER_TIMEOUT_S:
        time.sleep(POLL_S)
        busy = _busy(session.home)
    if busy is None:
        session.answer({"stopped": False}, text="nothing is running")
        return
    in_time = replace(operations.stop, timeout_s=STOP_ANSWER_S)
    try:
        note = Client.at(session.home).call(in_time)["note"]
    except NoNode, BadToken:  # the token file may be corrupt
        note = ""
        _end(busy, signal.SIGTERM)  # the watchdog receives this even if the event loop hangs
        time.sleep(SECOND_SIGNAL_S)
        _end(busy, signal.SIGTERM)  # a second signal skips the wait for in-flight calls
    killed = False
    while (busy := _busy(session.home)) is not None:
        waited_s = time.monotonic() - began
        if waited_s > GIVE_UP_S:
            if not killed:
                raise busy
            why = "SIGKILL had no effect; the disk may be failing, or the container paused"
            node = f"the process that runs the node at {session.home.path}"
            raise Unreachable(f"{node} did not exit: {why}")
        if waited_s > STOP_END_S and not killed:
            killed = _end(busy, signal.SIGKILL)  # the zygote and the workers die with the node
        time.sleep(POLL_S)
    if not note:  # the node never received the request, so it did not pause its tasks
        _hold_interrupted_tasks(session.home)
    how = note or "stopped"
    if killed and note:  # this can happen on a busy machine
        how = f"the node responded, but was killed because it had not exited after {STOP_END_S:g} s"
    elif killed:
        how = "killed a node that did not answer"
    session.answer({"stopped": True, "killed": killed, "note": note}, text=how)


def restart(
    session: Session,
    *,
    yes: Annotated[
        bool, Option("--yes", help="Restart even if that cuts off peers whose release is too old.")
    ] = False,
) -> None:
    """Restart the node with the current runtime.toml. Running tasks resume afterwards.

    A coding agent's task gets up to 30 s to finish, and resumes only if the agent sets `resume`.

    Example: akshi-node restart
    """
    from akshi_mesh.api.errors import NotFound
    from akshi_mesh.client import Client, NodeBug, NoNode
    from akshi_mesh.commands.node.old_peers import check_old_peers
    from akshi_mesh.process.restart import manual_restart_hint

    # After an upgrade, the running node may be too old for this operation, or for the next one.
    with contextlib.suppress(NotFound):
        from akshi_mesh.commands.agents.commands import note_changed

        note_changed(session, thorough=True)
    node = session.node()
    check_old_peers(node.call(operations.status), is_agreed=yes)
    began_s = time.monotonic()
    holder = session.home.lock_holder()
    with contextlib.suppress(NotFound):
        note_in_flight_calls(lambda: node.call(operations.under_way))
    session.home.upgrade_notes_path.unlink(missing_ok=True)
    try:
        # If the shutdown is slow, the watchdog restarts the node before it has responded. The loop
        # below finds out whether a restart has happened.
        with contextlib.suppress(NoNode):
            node.call(operations.restart)
    except (NotFound, NodeBug) as unknown:  # the package was upgraded under the running node
        why = "the running node is from an older release that cannot restart itself"
        why = str(unknown) if isinstance(unknown, NodeBug) else why
        pid = node.call(operations.status)["pid"]  # `stop` would leave its tasks waiting
        raise Refused(why, hint=manual_restart_hint(session.home, pid)) from unknown
    with progress("restarting the node"):
        while (waited_s := time.monotonic() - began_s) < RESTART_S:
            with contextlib.suppress(NoNode), contextlib.closing(Client.at(session.home)) as node:
                now = node.call(operations.status)
                is_new = now["up_s"] < time.monotonic() - began_s
                if is_new and now["start_to_ready_s"]:
                    break
            if holder is not None and not holder.elsewhere and not holder.is_running:
                raise Unreachable("the node exited and did not restart", hint=_RUN)
            time.sleep(RETRY_S)
        else:
            why = f"the node did not respond within {waited_s:.0f} s of the restart"
            raise Unreachable(why, hint="akshi-node doctor")
    with contextlib.suppress(FileNotFoundError):
        for line in session.home.upgrade_notes_path.read_text(encoding="utf-8").splitlines():
            output.note(line)
    _check_release(session.home, now)
    print_ready(session, now)


def _check_release(home: Home, status: NodeStatus) -> None:
    """Raise CommandFailed if the restarted node does not run this command's release.

    A node restarts by running its own interpreter again, so it stays in its own environment.
    """
    from importlib import metadata

    from akshi_mesh.commands.service import commands as service
    from akshi_mesh.process.restart import manual_restart_hint

    installed = metadata.version("akshi-mesh")
    if status["version"] == installed:
        return
    why = (
        f"the node restarted, but still runs release {status['version']} instead of {installed}, "
        "because it was started from another installation"
    )
    switch = manual_restart_hint(home, status["pid"])
    if service.unit_path(home).exists():  # systemd would start the other installation again
        switch = "akshi-node service install"
    raise CommandFailed(why, hint=f"to switch to this installation: {switch}")


def _busy(home: Home) -> HomeBusy | None:
    """Return a `HomeBusy` error if a process has locked the node's home directory, or else None.

    The error identifies that process.
    """
    if LINUX and home.is_held():  # a restarting node has a lock record, but briefly no lock
        return HomeBusy(home.path, home.lock_holder())
    try:
        with home.lock():
            return None
    except HomeBusy as busy:
        return busy


def _hold_interrupted_tasks(home: Home) -> None:
    """Pause the tasks that a killed node was running, until the owner resumes them.

    A failure only prints a note, because the node has stopped regardless.
    """
    from identity.errors import NewerFormat
    from sync.errors import StoreError
    from sync.storage.database import Database
    from sync.tasks.running import SCHEMA, RunningTasks

    path = home.database_path
    try:
        with home.lock(timeout_s=LOCK_TIMEOUT_S), DiskReserve(home.reserve_path).released_if_full():
            if path.exists():
                with contextlib.closing(Database.open(str(path), schemas=SCHEMA)) as database:
                    RunningTasks(database).interrupt(by_owner=True)
    except (StoreError, NewerFormat, HomeBusy) as error:
        output.note(f"interrupted tasks will continue at the next start: {error}")


def _is_command(busy: HomeBusy) -> bool:
    return busy.holder is not None and busy.holder.work == "command"


def _end(busy: HomeBusy, number: signal.Signals) -> bool:
    """Send the signal `number` to the node process that `busy` reports as holding the home's lock.

    Return whether the signal was sent.

    Raises:
        HomeBusy: The process is in another container or on another machine, or is not a node.
    """
    if busy.holder is None:  # the node has the lock, but has not written its pid yet
        return False
    if busy.holder.elsewhere or _is_command(busy):
        raise busy
    return busy.holder.send_signal(number)


def logs(
    session: Session,
    *,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep printing new lines.")] = False,
    agent: Annotated[
        str | None, Option(metavar="NAME", help="Show only this agent's log messages and calls.")
    ] = None,
) -> None:
    """Print the newest lines of the node's log, or of one agent.

    Example: akshi-node logs --follow
    """
    if agent is not None:
        from akshi_mesh.commands.agents.commands import logs as agent_logs

        agent_logs(session, agent, follow=follow)
        return
    session.require_home()
    path = session.home.log_path
    if not path.exists():
        why = "only a detached node writes a log file; others log to standard error"
        raise Refused(f"no log at {path}: {why}", hint="akshi-node run --detach")
    start = -LINES_SHOWN
    rest = b""
    while True:
        with path.open("rb") as file:
            if start:
                file.seek(max(0, path.stat().st_size - TAIL_BYTES))
            is_last = False
            while not is_last:
                # Check for rotation before reading, so that the old file's last lines are not
                # missed.
                is_last = not follow or _is_replaced(path, file.fileno())
                *lines, rest = (rest + file.read()).split(b"\n")
                for line in lines[start:]:
                    text = line.decode("utf-8", "replace")
                    session.answer({"line": text}, text=text)
                if start and (len(lines) > LINES_SHOWN or file.tell() > TAIL_BYTES):
                    note_shortened(len(lines[start:]), "line", f"cat {shlex.quote(str(path))}")
                start = 0
                if not is_last:
                    time.sleep(FOLLOW_S)
        if not follow:
            return


def _is_replaced(path: Path, descriptor: int) -> bool:
    return path.exists() and path.stat().st_ino != os.fstat(descriptor).st_ino


def fsck(
    session: Session,
    *,
    repair: Annotated[
        bool, Option("--repair", help="Repair the node's database, and list what is lost.")
    ] = False,
    keep_access: Annotated[
        bool, Option(help="With --repair: confirm that all access that it lists is still wanted.")
    ] = False,
    compact: Annotated[
        bool, Option("--compact", help="Shrink an intact database, and rebuild its indexes.")
    ] = False,
    recover: Annotated[
        Path | None,
        Option(metavar="FILE", help="Add missing journal entries from a file that a repair kept."),
    ] = None,
    hashes: Annotated[bool, Option(help="Also verify the content of the entries' files.")] = False,
) -> None:
    """Check the databases of this node and its agents for corruption.

    A repair keeps the corrupt file next to the new one. Once the node is running again, it recovers
    lost journal entries from peers that have them. Agent databases are checked but not repaired.

    Example: akshi-node fsck
    """
    from akshi_mesh.features.node.disk import check_presence
    from akshi_mesh.features.node.fsck import (
        check_databases_offline,
        check_entry_files,
        check_store,
        repair_store,
    )

    if keep_access and not repair:
        raise UsageError("--keep-access needs --repair")
    config = session.config()
    network = config.mesh.network
    with session.node_or_lock() as node, progress("reading every page"):
        if node is not None:
            if repair or compact or recover:
                verb = "repair" if repair or recover else "compact"
                raise Refused(
                    f"cannot {verb} the database while the node is running", hint="akshi-node stop"
                )
            report = node.call(operations.fsck, **({"hashes": True} if hashes else {}))
        else:
            if repair:
                now_ms = time.time_ns() // 1_000_000
                report = repair_store(
                    session.home_hooks, session.home.database_path, network=network, now_ms=now_ms
                )
            else:
                report = check_store(
                    session.home_hooks, session.home.database_path, network=network
                )
            if recover:
                report["findings"] += _recover(session, recover, report)
            if compact and session.home.database_path.exists():
                report["findings"].append(_compact(session.home.database_path, report))
            report["findings"] += check_entry_files(
                session.home_hooks, session.home, config, hashes
            )[0]
            found = check_databases_offline(session.home, minimum=config.sandbox.for_workers)
            report = report_of([*check_presence(session.home), *report["findings"], *found])
    _finish_fsck(session, report, repair=repair, recover=bool(recover), keeps_access=keep_access)


def _finish_fsck(
    session: Session, report: CheckReport, *, repair: bool, recover: bool, keeps_access: bool
) -> None:
    if repair and not session.as_json:
        report = _with_intact_tables_counted(report)
    try:
        print_report(session, report, what="fsck")
    finally:  # a finding that no repair can fix must not keep the owner from answering
        if repair:
            from akshi_mesh.commands.confirming import review_hold
            from akshi_mesh.storage.hold import AccessKind, read_hold

            hold = read_hold(session.home.hold_path)
            # A repair never puts peers on hold, so such a hold is from an earlier restore.
            is_restored = hold is not None and AccessKind.PEERS in hold.kinds
            review_hold(session, keeps_access=keeps_access, was_held=is_restored)
    if not (repair or recover):
        for aside in sorted(session.home.path.glob("node.db.damaged-*[0-9]")):
            output.note(
                f"a repair set {aside.name} aside; if journal entries are missing, stop the node "
                f"and run: akshi-node fsck --recover {shlex.quote(str(aside))}"
            )


def _with_intact_tables_counted(report: CheckReport) -> CheckReport:
    """Replace the lines of some 200 intact tables with one, so that the losses can be seen."""
    shown = [
        finding
        for finding in report["findings"]
        if not (finding["ok"] and finding["what"].startswith("table "))
        or finding.get("is_warning")
        or finding.get("is_lost")
    ]
    if count := len(report["findings"]) - len(shown):
        shown.append(passed("other tables", f"{count} kept whole"))
    return {**report, "findings": shown}


def _recover(session: Session, aside: Path, checked: CheckReport) -> list[Finding]:
    from akshi_mesh.commands.node.recover import recover_entries, stored_erasers
    from akshi_mesh.features.node.fsck import REPAIR

    path = session.home.database_path
    config = session.config()
    # A gap in the audit log is permanent, so other failures do not prevent a recovery.
    if any(finding["remedy"] == REPAIR for finding in checked["findings"]):
        raise Refused(f"cannot add entries, because {path.name} is damaged", hint=REPAIR)
    erasers = partial(stored_erasers, session.home_hooks, session.home, config)
    return recover_entries(
        session.home_hooks, path, aside, network=config.mesh.network, erasers=erasers
    )


def _compact(path: Path, checked: CheckReport) -> Finding:
    """Compact the node's database unless its check failed, and return the outcome."""
    from akshi_mesh.commands.node.compact import compact_store

    why = "skipped, because the database failed a check"
    if checked["ok"]:
        before_bytes, after_bytes = compact_store(path)
        why = f"{path.name} went from {human.size(before_bytes)} to {human.size(after_bytes)}"
    return {"what": "compaction", "ok": checked["ok"], "why": why, "remedy": ""}
