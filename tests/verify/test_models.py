"""Each TLA+ model satisfies its claims, fails when mutated, and matches the code."""

import inspect
from functools import cache

import pytest
from structlog.testing import capture_logs

from tests.verify import (
    admissions,
    allowlist,
    approvals,
    delivery,
    devices,
    ends,
    envelopes,
    erasures,
    journals,
    placing,
    steps,
)
from tests.verify.tlc import HOLDS, MODELS, VIOLATED, Graph, Instance, states_found
from tests.verify.walk import Differs, planted, walk

pytestmark = pytest.mark.slow("verify", first=True)

ALL = {
    module.MODEL.name: module.MODEL
    for module in (
        admissions,
        allowlist,
        approvals,
        delivery,
        devices,
        ends,
        envelopes,
        erasures,
        journals,
        placing,
        steps,
    )
}

# Each of these takes as long as all other walks of its model, or longer.
LONG_WALKS = {
    "Delivery-2",
    "Delivery-3",
    "Journals-2",
    "Placing-1",
    "Steps-4",
    "Steps-5",
    "Steps-6",
}


def each(field: str) -> pytest.MarkDecorator:
    cases = []
    for name, model in ALL.items():
        for number, one in enumerate(getattr(model, field)):
            case = f"{name}-{getattr(one, 'name', number)}"
            is_long = field == "walked" and case in LONG_WALKS
            marks = [pytest.mark.job("exhaustive")] if is_long else []
            cases.append(pytest.param(model, one, id=case, marks=marks))
    return pytest.mark.parametrize(("model", "case"), cases)


@pytest.fixture(autouse=True)
def _virtual_time(autojump_clock):
    """Time passes only by the actions of a model."""
    autojump_clock.autojump_threshold = float("inf")


@pytest.fixture(autouse=True)
def _no_log():
    with capture_logs():
        yield


@cache
def graph_of(name: str, *constants: tuple[str, str]) -> Graph:
    return Instance.read(name, dict(constants)).graph()


async def walk_through(model, constants) -> str:
    graph = graph_of(model.name, *constants.items())
    instance = Instance.read(model.name, constants)
    steps = await walk(graph, lambda nursery: model.machine(nursery, graph.first, instance))
    return f"{len(graph.edges)} states, {sum(map(len, graph.edges.values()))} edges, {steps} steps"


async def test_every_model_is_listed_and_every_claim_has_a_mutation():
    assert {path.stem for path in MODELS.glob("*.tla")} == ALL.keys()
    for model in ALL.values():
        assert {fault.claim for fault in model.model_faults} == {*Instance.read(model.name).claims}
        assert len(model.model_faults) >= 3
        assert len(model.code_faults) >= 3


@each("model_faults")
async def test_model_mutation_applies_to_the_model_source(model, case):
    sound = Instance.read(model.name)
    assert sound.with_fault(case.right, case.wrong, claim=case.claim).module != sound.module


@each("code_faults")
async def test_code_mutation_applies_to_the_function_source(model, case):
    sound = inspect.unwrap(case.function).__code__
    with planted(case.function, case.right, case.wrong):
        assert inspect.unwrap(case.function).__code__ is not sound


@each("checked")
async def test_tlc_confirms_the_models_claims(model, case):
    code, said = Instance.read(model.name, case).check()
    assert code == HOLDS, said[-6000:]
    print(f"{model.name} {case or ''}: holds in {states_found(said)} states")


@pytest.mark.job("exhaustive")
@each("model_faults")
async def test_model_mutation_violates_its_claim(model, case):
    faulty = Instance.read(model.name).with_fault(case.right, case.wrong, claim=case.claim)
    code, said = faulty.check()
    assert code in VIOLATED, said[-3000:]


@each("walked")
async def test_code_matches_every_edge_of_the_state_graph(model, case):
    print(f"{model.name} {case or ''}: walked {await walk_through(model, case)}")


@pytest.mark.job("exhaustive")
@each("code_faults")
async def test_code_mutation_diverges_from_the_state_graph(model, case):
    async def walk_all():
        for constants in model.walked:
            await walk_through(model, constants)

    with planted(case.function, case.right, case.wrong), pytest.raises(Differs):
        await walk_all()
