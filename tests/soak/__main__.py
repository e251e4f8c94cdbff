"""Run the soak, and exit with code 1 if a check fails. The homes and logs are then kept."""

import argparse
import logging
import shutil
import sys
import tempfile
import threading
import time
import traceback
import warnings
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

from anyio.from_thread import start_blocking_portal

from akshi_mesh.client import notices
from testnet.processes import ended_by_signals
from tests.postgres import running_postgres
from tests.soak.activity import work_done
from tests.soak.checks import Checks, has_converged
from tests.soak.faults import disturb_broker, disturb_database, disturb_links, disturb_nodes
from tests.soak.mesh import Mesh, wait_until
from tests.soak.order_work import OrderUser
from tests.soak.record import TOP, Record, Witness
from tests.soak.removal import remove_visitor
from tests.soak.sale_work import SaleUser
from tests.soak.stock_work import StockUser
from tests.soak.tree_work import TreeUser
from tests.soak.work import User


def _work_under_faults(mesh: Mesh, seed: int, duration_s: float) -> None:
    stopping = threading.Event()
    seeds = iter(range(100 * seed, 100 * (seed + 1)))

    def user() -> User:
        return User(mesh, next(seeds), stopping)

    def guarded(job: Callable[[], None]) -> None:
        try:
            job()
        except Exception:
            mesh.record.problems.append(traceback.format_exc())
            stopping.set()

    jobs = [user().make_copies, user().run_batches]
    jobs.append(partial(disturb_links, mesh, next(seeds), stopping))
    for node in mesh.nodes.values():
        for job in (User.send_tasks, User.append_entries, User.erase_entries):
            jobs.append(partial(job, user(), node))
        for job in (OrderUser.edit_orders, OrderUser.erase_orders):
            jobs.append(partial(job, OrderUser(mesh, next(seeds), stopping), node))
    jobs.append(partial(disturb_broker, mesh, next(seeds), stopping))
    jobs.append(partial(disturb_database, mesh, next(seeds), stopping))
    jobs.append(partial(remove_visitor, mesh, next(seeds), stopping, duration_s))
    for node in (*mesh.nodes.values(), mesh.visitor):
        for job in (StockUser.move_stock, StockUser.query_stock):
            jobs.append(partial(job, StockUser(mesh, next(seeds), stopping), node))
    jobs.append(user().resume_tasks)
    for node in mesh.nodes.values():
        for job in (SaleUser.send_sales, SaleUser.decide_sales):
            jobs.append(partial(job, SaleUser(mesh, next(seeds), stopping), node))
    jobs.append(TreeUser(mesh, next(seeds), stopping).erase_loans)
    for node in mesh.sites.values():
        jobs.append(partial(TreeUser(mesh, next(seeds), stopping).transfer, node))
    # Each removal comes shortly before a restore, whose copy may still have the forgeries.
    for till, remover, at in zip(mesh.tills, (TOP, "hub"), (0.38, 0.63), strict=True):
        job = TreeUser(mesh, next(seeds), stopping).lose_till
        jobs.append(partial(job, till, mesh.sites[remover], at, duration_s))
    threads = [threading.Thread(target=guarded, args=(job,), daemon=True) for job in jobs]
    for thread in threads:
        thread.start()
    try:
        disturb_nodes(mesh, next(seeds), stopping, duration_s)
    finally:
        stopping.set()
    wait_until(lambda: not any(thread.is_alive() for thread in threads), "the work to end")


def _soak(folder: Path, record: Record, seed: int, duration_s: float) -> None:
    with (
        Witness(record) as witness,
        start_blocking_portal("trio") as portal,
        running_postgres() as postgres,
    ):
        mesh = Mesh(folder, record, portal, postgres)
        with mesh.running(witness.url):
            print("the nodes are set up", flush=True)
            began_s = time.monotonic()
            with warnings.catch_warnings():  # Entries are often on their way.
                warnings.filterwarnings("ignore", ".* entries are missing", RuntimeWarning)
                _work_under_faults(mesh, seed, duration_s)
            ended_s = time.monotonic()
            try:
                wait_until(partial(has_converged, mesh), "the nodes to converge")
            except TimeoutError as error:  # The checks will say what is missing.
                record.problems.append(str(error))
            print(f"worked for {ended_s - began_s:.0f} s")
            print(f"converged in {time.monotonic() - ended_s:.0f} s")
            checks = Checks(mesh)
            record.problems.extend(checks.problems())
    for what, count in checks.allowed.items():
        print(f"{count:7} allowed: {what}")


def _print_counts(record: Record) -> None:
    counts = Counter(record.events)
    for what, items in (("tasks", record.tasks), ("entries", record.entries)):
        counts.update(
            f"{what} {'confirmed' if item.confirmed_ms else 'unconfirmed'}"
            for item in items.values()
        )
    counts.update(work_done(record))
    counts["batches"] = len(record.batches)
    counts["batch inputs"] = sum(len(batch.inputs) for batch in record.batches)
    for what, count in sorted(counts.items()):
        print(f"{count:7} {what}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="akshi-soak-"))
    print(f"seed {options.seed}, homes and logs in {folder}", flush=True)
    record = Record()
    # The visitor is removed on purpose, and the checks read what the nodes report about it.
    logging.getLogger(notices.LOGGER).setLevel(logging.ERROR)
    warnings.filterwarnings("ignore", ".*(not trusted here|decide who writes)", RuntimeWarning)
    try:
        with ended_by_signals():
            _soak(folder, record, options.seed, 60 * options.minutes)
    except Exception, KeyboardInterrupt:
        record.problems.append(traceback.format_exc())
    _print_counts(record)
    for problem in record.problems:
        print(f"problem: {problem}", file=sys.stderr)
    if record.problems:
        (folder / "record.txt").write_text(repr(record))
        print(f"failed; the homes, logs and record are in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
