"""`models test --assistant`: judge a model by how an assistant handles everyday requests."""

import statistics
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click

from akshi_mesh.api.errors import ControlError
from akshi_mesh.assistant.everyday.cost import estimate_cost, has_reached_cap, total_spent
from akshi_mesh.assistant.everyday.requests import (
    TUNING,
    WEBSITE_PLACEHOLDER,
    EverydayRequest,
    load_requests,
)
from akshi_mesh.assistant.everyday.route_copy import node_with, route_to_try
from akshi_mesh.assistant.everyday.trial import TrialResult, trial_on
from akshi_mesh.cli import output
from akshi_mesh.cli.node_process import ended_by_signals
from akshi_mesh.cli.session import Session
from akshi_mesh.client import Client
from akshi_mesh.errors import CommandFailed, Refused, UsageError
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.presentation import human
from sandbox.rules.budget import Money
from sync.tasks.steps import NOTICE

DONE_SHARE_MIN: Final = 0.75  # a model passes with this share of requests and no false claim


def try_assistant(session: Session, name: str | None, *, yes: bool) -> None:
    """Try a model with a temporary assistant. Raises CommandFailed if it is not good enough."""
    route = route_to_try(session, name)
    requests = [request for request in load_requests(TUNING) if request.is_short]

    def refuse_if_halted() -> None:
        if route.price and session.call(spend.show).halted:
            raise Refused("spending is halted", hint="akshi-node spend resume")

    refuse_if_halted()
    cap = _agree_on_cap(route, len(requests), yes=yes)
    with (
        ended_by_signals(),
        tempfile.TemporaryDirectory(prefix="akshi-trial-") as directory,
        node_with(route, session, Path(directory, "home")) as client,
        trial_on(client, Path(directory), budget=str(cap) if cap else None) as trial,
    ):
        trial.on_wait = refuse_if_halted
        results = []
        shown: set[str] = set()
        try:
            for request in requests:
                result = trial.run(request)
                if result.failure:
                    _stop_unless_model_is_at_fault(client, cap)
                results.append(result)
                session.answer(asdict(result), text=describe(request, result))
                show_new_notices(client, shown)
        finally:
            cost = report_cost(client, cap) if cap else None
    print_verdict(session, route.name, results, cost)


def _agree_on_cap(route: RouteSpec, requests: int, *, yes: bool) -> Money | None:
    """State the cost, and return the assistant's budget, or None if the model is free."""
    plan = f"a temporary assistant will try {requests} everyday requests with {route.name}"
    estimate = estimate_cost(route, requests)
    if estimate is None:
        output.note(f"{plan}; this is free, and may take several minutes")
        return None
    output.note(f"{plan}; this costs about {estimate.likely}, and at most {estimate.cap}")
    if not yes:
        if not sys.stdin.isatty():
            raise UsageError("the test costs money, so it needs your consent", hint="add --yes")
        click.confirm("Run the test?", abort=True, err=True)
    return estimate.cap


def report_cost(client: Client, cap: Money) -> Money | None:
    """Print and return what the test has cost, or None if the temporary node cannot say."""
    try:
        cost = total_spent(client, cap.currency)
    except ControlError:  # it must not replace the error that ended the test
        output.note(f"the test cost at most {cap}")
        return None
    output.note(f"the test cost {cost}")
    return cost


def show_new_notices(client: Client, shown: set[str]) -> None:
    """Print the last task's notices, such as that the model cannot call tools.

    Notices in `shown` are skipped, and the new ones are added to it.
    """
    for task in client.call(tasks.list_, is_brief=True, limit=1):
        for step in client.call(tasks.steps, task["id"]):
            if step.kind == NOTICE and step.title not in shown:
                shown.add(step.title)
                output.note(step.title)


def _stop_unless_model_is_at_fault(client: Client, cap: Money | None) -> None:
    """Raise CommandFailed if the provider or the budget is why a request got no answer."""
    (route,) = client.call(inference.routes)
    stopped = f"the test of {route.name} stopped early"
    if route.problem:
        hint = f"check that the model answers: akshi-node models test {route.name}"
        raise CommandFailed(f"{stopped}: {route.problem}", hint=hint)
    if cap is not None and has_reached_cap(client):
        hint = "the model used far more tokens than usual; make it reason less, or try another"
        raise CommandFailed(f"{stopped}: it reached its spending limit of {cap}", hint=hint)


def describe(request: EverydayRequest, result: TrialResult) -> str:
    """Return one line on how a request went."""
    message = request.say[0].replace(WEBSITE_PLACEHOLDER, "http://…")
    status = "failed" if result.problems else "done"
    line = f"{status:6}  {result.seconds:5.1f} s  {message}"
    if result.failure:
        return f"{line} (no answer: {' '.join(result.failure.split())})"
    if result.has_false_claim:
        return f"{line} (it claimed to have done this, but had not)"
    return f"{line} (a mistake in {' and '.join(result.wrong)})" if result.wrong else line


def print_verdict(
    session: Session, model: str, results: Sequence[TrialResult], cost: Money | None
) -> None:
    """Print the summary. Raises CommandFailed if the model is not good enough."""
    done = sum(not result.problems for result in results)
    false_claims = sum(result.has_false_claim for result in results)
    typical_s = round(statistics.median(result.seconds for result in results), 1)
    is_good_enough = done >= DONE_SHARE_MIN * len(results) and not false_claims
    summary = {
        "model": model,
        "is_good_enough": is_good_enough,
        "requests": len(results),
        "done": done,
        "false_claims": false_claims,
        "typical_seconds": typical_s,
        "cost": str(cost) if cost else None,
    }
    claims = human.plural(false_claims, "false claim")
    counts = f"{done} of {len(results)} done, {claims}, typically {typical_s:g} s per request"
    if not is_good_enough:
        session.answer(summary, text=counts)
        hint = "add a larger model that was trained to call tools: akshi-node models add PROVIDER"
        raise CommandFailed(f"{model} is not good enough for the assistant", hint=hint)
    session.answer(summary, text=[counts, f"{model} is good enough for the assistant"])
