"""`models test --assistant`: judge a model by how an assistant handles everyday requests."""

import math
import statistics
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click

from akshi_mesh.api.errors import ControlError
from akshi_mesh.cli import output
from akshi_mesh.cli.node_process import ended_by_signals
from akshi_mesh.cli.session import Session
from akshi_mesh.client import Client
from akshi_mesh.errors import CommandFailed, Refused, UsageError
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.inference.everyday.requests import (
    TUNING,
    WEBSITE_PLACEHOLDER,
    EverydayRequest,
    load_requests,
)
from akshi_mesh.features.inference.everyday.route_copy import node_with, route_to_try
from akshi_mesh.features.inference.everyday.trial import Trial, TrialResult, trial_on
from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.features.task import operations as tasks
from sandbox.rules.budget import Money
from sync.tasks.steps import NOTICE

DONE_SHARE_MIN: Final = 0.75  # a model passes with this share of requests and no false claim
# Rough figures for the cost estimate.
_PROMPTS_PER_REQUEST: Final = 3
_USUAL_TOKENS_IN: Final = 2_000
_USUAL_TOKENS_OUT: Final = 150
_RESERVED_TOKENS_IN: Final = 16_000
_CAP_FACTOR: Final = 3  # allows for a model that reasons at length, or retries
_MICRO_PER_CENT: Final = 10_000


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
                results.append(_run_request(session, trial, request, cap))
                show_new_notices(client, shown)
        finally:
            cost = report_cost(client, cap) if cap else None
    print_verdict(session, route.name, results, cost)


def _agree_on_cap(route: RouteSpec, requests: int, *, yes: bool) -> Money | None:
    """State the cost, and return the assistant's budget, or None if the model is free."""
    plan = f"a temporary assistant will try {requests} everyday requests with {route.name}"
    if route.price is None:
        output.note(f"{plan}; this is free, and may take several minutes")
        return None
    usual = route.price.of(tokens_in=_USUAL_TOKENS_IN, tokens_out=_USUAL_TOKENS_OUT)
    estimate = _round_up_to_cents(usual.micro * _PROMPTS_PER_REQUEST * requests, usual.currency)
    # The budget must also cover the worst case that the node reserves for the last prompt.
    reserved = route.price.ceiling(tokens_in=_RESERVED_TOKENS_IN, tokens_out=route.max_tokens)
    cap = _round_up_to_cents(_CAP_FACTOR * estimate.micro + reserved.micro, usual.currency)
    output.note(f"{plan}; this costs about {estimate}, and at most {cap}")
    if not yes:
        if not sys.stdin.isatty():
            raise UsageError("the test costs money, so it needs your consent", hint="add --yes")
        click.confirm("Run the test?", abort=True, err=True)
    return cap


def _round_up_to_cents(micro: int, currency: str) -> Money:
    return Money(math.ceil(micro / _MICRO_PER_CENT) * _MICRO_PER_CENT, currency)


def _spent(client: Client, currency: str) -> Money:
    days = client.call(spend.days)
    return Money(sum(amount.micro for day in days for amount in day.spent), currency)


def report_cost(client: Client, cap: Money) -> Money | None:
    """Print and return what the test has cost, or None if the temporary node cannot say."""
    try:
        cost = _spent(client, cap.currency)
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


def _run_request(
    session: Session, trial: Trial, request: EverydayRequest, cap: Money | None
) -> TrialResult:
    """Run a request and print its result.

    Raises:
        CommandFailed: The request got no answer, and either the provider reported an error or
            more than half of the budget `cap` is spent.
    """
    result = trial.run(request)
    if result.failure:
        (route,) = trial.client.call(inference.routes)
        # Neither a broken provider nor an exhausted budget says anything about the model. A budget
        # refuses prompts well before it is used up, because each reserves its worst-case cost.
        is_half_spent = cap is not None and 2 * _spent(trial.client, cap.currency).micro > cap.micro
        if route.problem or is_half_spent:
            why = f"the test of {route.name} stopped early: {route.problem or result.failure}"
            hint = f"check that the model answers: akshi-node models test {route.name}"
            raise CommandFailed(why, hint=hint if route.problem else "")
    session.answer(asdict(result), text=describe(request, result))
    return result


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
    claims = output.plural(false_claims, "false claim")
    counts = f"{done} of {len(results)} done, {claims}, typically {typical_s:g} s per request"
    if not is_good_enough:
        session.answer(summary, text=counts)
        hint = "add a larger model that was trained to call tools: akshi-node models add PROVIDER"
        raise CommandFailed(f"{model} is not good enough for the assistant", hint=hint)
    session.answer(summary, text=[counts, f"{model} is good enough for the assistant"])
