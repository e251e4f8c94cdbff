"""Run the benchmarks, and report the best of three rounds for each.

--peers compares realistic workloads and an echo task with other SDKs. Of those workloads, the
comparisons with DBOS and Hypercore and the ones in `real_work.MEDIANS` report a median, and the
others run once. --long runs the benchmarks that take minutes, once each. Its SCALE shrinks the
workload (0.1 is a tenth) and also applies to --peers.

The exit code is 0 even if a target is missed, because a busy machine must not fail a build.
"""

import argparse
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from akshi_mesh.config.model import TelemetryConfig
from akshi_mesh.process.logs import configure_logs
from bench import (
    agent_memory,
    anywhere,
    assistant_cost,
    assistant_tools,
    batches,
    chat_wait,
    command_start,
    consumers,
    copies,
    decisions,
    distance,
    documents,
    files,
    first_answer,
    fleet,
    journals,
    libraries,
    lifecycles,
    mail_restart,
    mailboxes,
    mcp_calls,
    old_journals,
    orders,
    page_ratios,
    pools,
    postgres,
    previous_release,
    real_work,
    recall,
    record_queries,
    record_reads,
    records,
    records_transfer,
    reminders,
    remote_model,
    s3,
    scale,
    slow_links,
    slow_mail,
    steady,
    streams,
    sync_costs,
    table,
    task_cost,
    transfers,
    tree_cleanup,
    waiting_tasks,
    week,
)
from bench.arena import Arena
from bench.figure import NO_GOAL, Promise, Sample, as_json
from bench.peers import contest
from bench.promises import PROMISES


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--json", action="store_true", help="print the results as one JSON object")
    parser.add_argument(
        "--only", action="append", metavar="KEY", help="run only this benchmark (repeatable)"
    )
    parser.add_argument(
        "--rounds", type=int, default=3, metavar="N", help="rounds per benchmark (default: 3)"
    )
    parser.add_argument("--peers", action="store_true", help="compare with a2a-sdk and others")
    parser.add_argument(
        "--write", action="store_true", help="update the results in the manual and in README.md"
    )
    parser.add_argument(
        "--long",
        type=float,
        nargs="?",
        const=1.0,
        metavar="SCALE",
        help="run the long benchmarks instead",
    )
    return parser


def _long_promises(options: argparse.Namespace, arena: Arena) -> Sequence[Promise]:
    return (
        *distance.promises(options.long),
        *slow_links.promises(options.long),
        *slow_mail.promises(options.long, options.rounds),
        *streams.promises(options.long),
        *anywhere.promises(options.long),
        *remote_model.PROMISES,
        *steady.promises(options.long),
        *fleet.promises(options.long),
        *pools.promises(options.long),
        *batches.promises(options.long, options.rounds),
        agent_memory.PROMISE,
        *libraries.promises(options.long, options.rounds),
        *postgres.promises(options.long, options.rounds),
        *record_reads.promises(options.long, options.rounds),
        *s3.promises(options.long),
        *scale.promises(options.long),
        *mailboxes.promises(options.long),
        mail_restart.PROMISE,
        *old_journals.PROMISES,
        *previous_release.PROMISES,
        *command_start.PROMISES,
        *sync_costs.PROMISES,
        *tree_cleanup.promises(options.long),
        *assistant_cost.promises(options.long),
        *waiting_tasks.promises(options.long, options.rounds),
        chat_wait.PROMISE,
        *documents.promises(options.long),
        *first_answer.promises(),
        *assistant_tools.PROMISES,
        *recall.PROMISES,
        *reminders.PROMISES,
        *transfers.PROMISES,
        *week.PROMISES,
        *copies.promises(options.long),
        decisions.promise(options.long, options.rounds),
        # These come last, because their servers keep running and would disturb the others.
        *orders.promises(arena, options.long, options.rounds),
        *task_cost.promises(arena, options.long, options.rounds),
        *lifecycles.promises(arena, options.long, options.rounds),
        *mcp_calls.promises(arena, options.long, options.rounds),
        *page_ratios.promises(arena, options.long, options.rounds),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.write and options.long not in (None, 1):
        parser.error("--write needs the full workload, and cannot be combined with a SCALE")
    # Keep the logs of in-process nodes out of the report.
    configure_logs(TelemetryConfig(log_level="error"))
    with ExitStack() as running:
        promises: Sequence[Promise] = PROMISES
        if options.peers:
            rig = real_work.Rig(running, options.long or 1.0, options.only or ())
            beside_hypercore = journals.promises(options.long or 1.0, options.rounds)
            beside_jetstream = consumers.promises(options.long or 1.0, options.rounds)
            promises = (
                *real_work.promises(rig, options.rounds),
                *beside_hypercore,
                *beside_jetstream,
                *records.promises(options.long or 1.0, options.rounds),
                *record_queries.promises(options.long or 1.0, options.rounds),
                *records_transfer.promises(options.long or 1.0, options.rounds),
                *files.promises(options.long or 1.0, options.rounds),
            )
        elif options.long:
            promises = _long_promises(options, Arena(running))
        wanted = set(options.only or [promise.key for promise in promises])
        if unknown := wanted - {promise.key for promise in promises}:
            parser.error(f"unknown benchmark {sorted(unknown)[0]!r}")
        samples, reports = {}, {}
        for promise in promises:
            if promise.key in wanted:
                samples[promise] = _measure(promise, options)
                reports[promise.key] = _report(promise, samples[promise])
    if options.peers and not options.only:
        echo = contest.compared(contest.run_rounds(options.rounds, partial(print, file=sys.stderr)))
        reports |= {name: dict(ratios) for name, ratios in echo.items()}
        if not options.json:
            contest.print_table(echo)
    if options.json:
        print(as_json(reports))
    if options.write:
        for page in table.PAGES:
            page.write_text(table.with_results(page.read_text(), samples, table.this_machine()))
    return 0


def _measure(promise: Promise, options: argparse.Namespace) -> Sample:
    if options.peers and promise.key in real_work.MEDIANS:
        return promise.median(options.rounds)
    return promise.best(1 if options.long or options.peers else options.rounds)


def _report(promise: Promise, sample: Sample) -> dict[str, float | str]:
    """Print one benchmark's result to stderr, and return its entry for the JSON report."""
    mark = "ok   " if promise.kept_by(sample) else "SHORT"
    goal = (
        f"  must {promise.must:g}  stretch {promise.stretch:g}" if promise.must != NO_GOAL else ""
    )
    print(
        f"{mark} {promise.key:32} {sample.value:12.3f} {promise.unit:10}"
        f" ratio {sample.ratio:10.3f}{goal}",
        file=sys.stderr,
    )
    return promise.report(sample)


if __name__ == "__main__":
    sys.exit(main())
