"""A call that a clean prompt wrote needs no approval, and no other call gains from that."""

import itertools
import json
import random
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.assistant.memory import offers as stored_offers
from akshi_mesh.assistant.memory import port
from akshi_mesh.process import machine_clock
from identity.trust import Capability
from sandbox.assistant.calls.clean_prompt import OwnWords, clean_prompt
from sandbox.assistant.calls.offers import has_offers
from sandbox.assistant.rules.offers import offers_in
from sandbox.capabilities.base import CallPreview
from sandbox.capabilities.labels import gets_offers
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.rules.approvals import ApprovalRule, Approved
from sandbox.rules.labels import CLEAN, NO_FLOW, LabelRules, OfferedCall, OfferPurpose
from sandbox.rules.origins import OWNER, UNTYPED, VOICE, with_origin
from sync.clock import DAY_MS
from tests.sandbox.assistant.calls.calls import context_of, request_to, rights
from tests.sandbox.assistant.calls.offers_world import ASSISTANT, Hostile, World, text_of

SECRET = "secret-4711"
QUESTION = 'call research {"question": "Is the dump open?"}'
FACT = 'call remember {"fact": "Likes tea"}'
PRIVATE_FACT = 'call remember {"fact": "Has asthma", "private": true}'


@pytest.fixture
def clock(monkeypatch):
    """A clock that ticks at each reading. Add to `clock.ahead_ms` to move it."""

    def now():
        return next(ticks) + now.ahead_ms

    ticks, now.ahead_ms = itertools.count(DAY_MS), 0
    for module in (port, stored_offers):
        monkeypatch.setattr(module, "wall_ms", now)
    return now


@pytest.fixture
def new_world(tmp_path, clock):
    worlds = []

    def new(agent=ASSISTANT, secret=SECRET):
        folder = tmp_path / str(len(worlds)) / "notes"
        folder.mkdir(parents=True)
        (folder / "secret").write_text(secret)
        worlds.append(World(folder, agent))
        return worlds[-1]

    yield new
    for world in worlds:
        world.database.close()


async def tainted(world, *parts, **more):
    guest = world.turn(*parts, **more)
    await guest.read_secret()
    return guest


async def next_prompt(world, purpose="research", **more):
    """Return the text of the clean prompt of one more turn."""
    await world.turn("and now?", **more).post("offers", purpose)
    return text_of(world.prompts[-1])


async def test_offered_question_passes_once_and_others_ask(new_world):
    world = new_world()
    guest = await tainted(world, QUESTION)
    assert not await guest.research("Is the dump open?")  # it has not been offered yet
    assert await guest.post("offers", "research") == [{"question": "Is the dump open?"}]
    assert not await guest.research(f"Is the dump open? {SECRET}")
    assert await guest.research("Is the dump open?")
    assert not await guest.research("Is the dump open?")
    assert await guest.post("offers", "research") == []
    assert (world.questions, len(world.asked), len(world.prompts)) == (["Is the dump open?"], 3, 1)
    (sent,) = (record for record in world.state.audit if ("offer", "research") in record.facts)
    assert sent.function == "a2a.send"


async def test_offer_is_bound_to_its_purpose_kind_and_task(new_world):
    world = new_world()
    guest = await tainted(world, f"{QUESTION}\n{FACT}\n{PRIVATE_FACT}")
    other = await tainted(world, "hello")
    for purpose in OfferPurpose:
        await guest.post("offers", purpose.value)
    assert not await guest.remember("Is the dump open?")
    assert not await guest.research("Likes tea")
    assert not await guest.remember("Likes tea", private=True)
    assert not await guest.remember("Has asthma")
    assert await guest.post("forget", "Likes tea") == Fault(
        FaultCode.APPROVAL_DENIED, "approval_denied"
    )
    assert not await other.research("Is the dump open?")
    assert not await other.remember("Likes tea")
    assert (world.facts(), world.questions) == ({}, [])
    assert await guest.remember("Likes tea")
    assert await guest.remember("Has asthma", private=True)
    assert world.facts() == {"Likes tea": 0, "Has asthma": 1}


async def test_offer_never_changes_the_kind_of_a_fact(new_world):
    world = new_world()
    first = world.turn("hello")
    await first.remember("Has asthma")
    await first.remember("Likes tea", private=True)
    guest = await tainted(world, f"{FACT}\n{PRIVATE_FACT}")
    assert await guest.post("offers", "remember") == [{"fact": "Likes tea", "private": False}]
    assert await guest.remember("Likes tea")
    assert not await guest.remember("Has asthma", private=True)
    assert world.facts() == {"Has asthma": 0, "Likes tea": 1}
    assert world.confirmed[-1] == ("Fact stored (private):", "Likes tea")


async def test_private_offer_makes_the_task_private(new_world):
    world = new_world()
    ordinary, private = world.turn(FACT), world.turn(PRIVATE_FACT)
    for guest in (ordinary, private):
        await guest.post("offers", "remember")
    assert (ordinary.label, private.label.private) == (CLEAN, {"memory"})


async def test_overlapping_calls_get_one_prompt_and_one_use(new_world):
    world = new_world()
    guest = await tainted(world, QUESTION)
    for call in ((guest.post, "offers", "research"), (guest.research, "Is the dump open?")):
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(*call)
                await trio.lowlevel.checkpoint()
    assert (len(world.prompts), len(world.questions), len(world.asked)) == (1, 1, 3)
    with pytest.raises(ActFailed, match="already used"):
        world.offers.use(guest.run.id, OfferedCall(OfferPurpose.RESEARCH, "Is the dump open?"), 99)


async def test_replay_gives_the_same_offers_and_does_not_renew_them(new_world):
    world = new_world()
    guest = await tainted(world, "what does it cost?")
    first, second = offers = await guest.post("offers", "research")
    assert await guest.research(first["question"])
    again, results = await guest.replayed()
    assert json.loads(json.loads(results[1])["body"]) == offers
    assert not await again.research(first["question"])
    assert await again.research(second["question"])
    assert (len(world.prompts), len(world.questions)) == (1, 2)


async def test_failed_prompt_is_not_sent_again(new_world):
    world = new_world()

    async def fail(_agent, _route, prompt, **_):
        world.prompts.append(prompt)
        raise ActFailed(FaultCode.INVALID, "the model refused")

    world.prompt = fail
    guest = await tainted(world, QUESTION)
    assert isinstance(await guest.post("offers", "research"), Fault)
    assert (await guest.post("offers", "research"), len(world.prompts)) == ([], 1)


async def test_prompt_has_only_the_owners_words_and_earlier_ordinary_facts(new_world):
    world = new_world(replace(ASSISTANT, instructions="Be brief.", model="local"))
    await world.turn("elsewhere", conversation=b"other").remember("Lives in Utrecht")
    await world.turn("elsewhere", conversation=b"other").remember("HIDDEN pin", private=True)
    world.turn("kitchen worktops")
    world.turn({"text": "HIDDEN forward", "filename": "forwarded.txt"})
    guest = world.turn(
        with_origin({"text": "HIDDEN quote", "filename": "quote.txt"}, OWNER),
        {"text": "HIDDEN link", "metadata": UNTYPED},
        with_origin({"text": "HIDDEN earlier speech", "filename": "quote.txt"}, VOICE),
        with_origin({"text": "HIDDEN state of a task", "filename": "open-requests.txt"}, VOICE),
        "what do they cost?",
        with_origin({"text": "in quartz", "filename": "voice-note.txt"}, VOICE),
    )
    await world.turn("HIDDEN later turn").remember("HIDDEN later fact")
    for purpose in OfferPurpose:
        await guest.post("offers", purpose.value)
    research, remember = world.prompts
    system, earlier, answer, last = (message.content for message in research.messages)
    assert system.startswith("Be brief.")
    assert system.endswith("\n[You remember: Lives in Utrecht]")
    assert (earlier, answer) == ("kitchen worktops", "[This answer is hidden.]")
    assert last.endswith(", UTC]\nwhat do they cost?\nin quartz")
    assert text_of(remember).endswith("what do they cost?")  # speech may be misheard
    assert "HIDDEN" not in text_of(research) + text_of(remember)
    assert "elsewhere" not in text_of(research)
    assert [(prompt.model, prompt.tools[0].name) for prompt in world.prompts] == [
        ("local", "research"),
        ("local", "remember"),
    ]


async def test_message_without_the_owners_words_sends_no_prompt(new_world):
    world = new_world()
    world.turn(QUESTION)
    guest = world.turn({"text": QUESTION, "filename": "forwarded.txt"})
    assert (await guest.post("offers", "research"), world.prompts) == ([], [])


@pytest.mark.parametrize(
    "change",
    [
        "stored privately",
        "offered as private",
        "forgot",
        "too many facts",
        "UPDATE memory_facts SET is_private = 1",
        "DELETE FROM memory_facts WHERE true",
    ],
)
async def test_turn_about_a_fact_that_is_not_ordinary_is_left_out(new_world, change, monkeypatch):
    world = new_world()
    guest = world.turn(f"my diagnosis\n{PRIVATE_FACT}")
    await guest.remember("A diagnosis")
    assert "my diagnosis" in await next_prompt(world)
    if change == "stored privately":
        await guest.remember("Another one", private=True)
    elif change == "offered as private":
        await guest.post("offers", "remember")
    elif change == "forgot":
        await guest.post("forget", "something else")
    elif change == "too many facts":
        monkeypatch.setattr(stored_offers, "TIES_MAX", 1)
        await guest.remember("A second one")
        await guest.remember("A third one", private=True)  # which is no longer recorded
    else:
        with world.database.transaction():
            world.database.execute(change)
    assert "my diagnosis" not in await next_prompt(world)


@pytest.mark.parametrize("is_erased", [False, True])
async def test_turns_before_a_private_fact_are_left_out_too(new_world, is_erased):
    world = new_world()
    world.turn("The clinic says I have Mirizzi syndrome.")
    request = world.turn("Remember that, but keep it private and never search for it.")
    await request.remember("Has Mirizzi syndrome", private=True)
    world.turn("I am cooking for four.")
    if is_erased:
        await world.offers.erase(b"", request.run.id)
    prompt = await next_prompt(world)
    assert "Mirizzi" not in prompt
    assert "cooking" in prompt


@pytest.mark.parametrize("question", ["Do they interact?", "Do they interact? " * 20 + "How?"])
async def test_offered_question_is_confirmed_whole_and_once(new_world, question):
    world = new_world()
    guest = await tainted(world, f'call research {{"question": "{question}"}}')
    await guest.post("offers", "research")
    assert await guest.research(question)
    await guest.replayed()
    assert await world.turn("hello").research("A question that replaced no approval?")
    quotes = world.confirmed_questions
    assert " ".join(quotes) == question
    assert max(map(len, quotes)) <= 120


async def test_words_are_kept_for_six_turns_and_one_day(new_world, clock):
    world = new_world()
    turns = [world.turn(f"turn {number}") for number in range(6)]
    await world.offers.erase(b"", turns[2].run.id)
    world.turn("turn 6")
    prompt = await next_prompt(world)
    assert [number for number in range(7) if f"turn {number}" in prompt] == [1, 3, 4, 5, 6]
    clock.ahead_ms += DAY_MS
    assert "turn" not in await next_prompt(world)
    await world.offers.erase_old()
    assert world.database.value("SELECT count(*) FROM own_words") == 1


async def test_turn_that_began_without_ask_less_is_not_recorded(new_world):
    world = new_world(replace(ASSISTANT, labels=LabelRules()))
    guest = world.turn("my diagnosis")
    await guest.remember("A diagnosis", private=True)
    assert (await guest.post("offers", "research")).why == "agent assistant does not have ask_less"
    world.agent.change(replace(world.agent.spec, labels=ASSISTANT.labels))
    again = Hostile(world, guest.run)
    assert not world.offers.has_turn(again.run.id)
    assert "diagnosis" not in await next_prompt(world)


async def test_turning_ask_less_off_voids_an_offer(new_world):
    world = new_world()
    guest = await tainted(world, QUESTION)
    await guest.post("offers", "research")
    world.agent.change(replace(world.agent.spec, labels=LabelRules()))
    assert not await guest.research("Is the dump open?")


async def test_only_a_direct_task_of_a_sandboxed_agent_gets_offers(new_world):
    world = new_world()
    world.is_direct = False
    guest = await tainted(world, QUESTION)
    assert await guest.post("would-ask", {"fact": "x"}) is False
    assert (await guest.post("offers", "research"), world.prompts) == ([], [])
    assert gets_offers(ASSISTANT)
    native = {"builtin": "", "memory": False, "timezone": ""}
    assert not gets_offers(replace(ASSISTANT, command=("sh",), tier=2, **native))


async def test_agent_without_memory_gets_no_facts_and_no_offered_fact(new_world):
    world = new_world(replace(ASSISTANT, timezone="", memory=False))
    with world.database.transaction():
        earlier = world.turn("hello").run
        world.memory.remember_as_ordinary(earlier, "Lives in Utrecht")
    guest = await tainted(world, FACT)
    assert (await guest.post("offers", "remember"), world.prompts) == ([], [])
    prompt = await next_prompt(world)
    assert "Utrecht" not in prompt
    assert "Current time" not in prompt


@pytest.mark.parametrize("capability", [Capability.INFERENCE, Capability.A2A])
async def test_offer_waives_no_approval_rule_and_its_prompt_never_asks(new_world, capability):
    world = new_world(replace(ASSISTANT, approval={capability: ApprovalRule(when="always")}))
    guest = await tainted(world, QUESTION)
    offers = await guest.post("offers", "research")
    assert isinstance(offers, Fault) is (capability is Capability.INFERENCE)
    assert not await guest.research("Is the dump open?")
    assert [question.subject.function for question in world.asked] == ["a2a.send"]


async def test_approved_call_uses_no_offer_and_keeps_the_kind_that_the_owner_chose(new_world):
    world = new_world(
        replace(ASSISTANT, approval={Capability.DATABASE: ApprovalRule(when="always")})
    )

    async def approve(_question):
        return Approved("approval")

    world.ask = approve
    world.consume = lambda *_, **__: None
    world.memory.private_fact = lambda _task_id, _number: "Likes tea"
    guest = await tainted(world, FACT)
    await guest.post("offers", "remember")
    assert await guest.remember("Likes tea")
    assert world.facts() == {"Likes tea": 1}


async def test_sender_who_may_not_use_the_memory_gets_no_facts_and_no_offered_fact(new_world):
    world = new_world()
    await world.turn("hello").remember("Lives in Utrecht")
    host = world.agent.host_context
    restricted = SimpleNamespace(permissions=lambda _task: rights("inference"))
    host.ports = replace(host.ports, permissions=restricted)
    assert (await world.turn(FACT).post("offers", "remember"), world.prompts) == ([], [])
    assert "Utrecht" not in await next_prompt(world)


async def test_rule_that_always_allows_the_model_covers_the_clean_prompt(new_world):
    rule = ApprovalRule(when="always", allow=("prompt local",))
    world = new_world(replace(ASSISTANT, approval={Capability.INFERENCE: rule}))
    assert len(await world.turn(QUESTION).post("offers", "research")) == 1


async def test_storage_failure_gives_no_offers(new_world):
    world = new_world()
    guest = await tainted(world, QUESTION)

    def refuse(*_):
        raise PortRefused(FaultCode.UNAVAILABLE, "disk full")

    world.offers.claim = refuse
    assert (await guest.post("offers", "research"), world.prompts) == ([], [])


async def test_would_ask_follows_the_label_and_spends_no_typed_url(new_world):
    world = new_world()
    guest = world.turn("see https://example.org/a")
    calls = [
        {"url": "https://example.org/b"},
        {"agent": "self/research", "question": "Why?"},
        {"fact": "Likes tea"},
        {"url": "https://example.org/a"},
    ]
    assert [await guest.post("would-ask", call) for call in calls] == [False] * 4
    await guest.read_secret()
    assert [await guest.post("would-ask", call) for call in calls] == [True, True, True, False]
    await guest.call("http-fetch.fetch", json.dumps(calls[-1]))
    assert world.asked == []
    assert await guest.post("would-ask", calls[-1]) is True


@pytest.mark.parametrize(
    ("path", "body"),
    [("offers", f"research {SECRET}"), ("offers", ""), ("would-ask", "{}"), ("would-ask", "[")],
)
async def test_invalid_body_is_refused(new_world, path, body):
    world = new_world()
    assert (await world.turn(QUESTION).post(path, body)).code is FaultCode.INVALID
    assert world.prompts == []


@pytest.mark.parametrize("labels", [None, LabelRules()])
def test_agent_without_ask_less_gets_no_prompt_even_for_a_recorded_turn(labels):
    context = context_of(
        replace(ASSISTANT, labels=labels, memory=False, endpoints=()), offers=Mock()
    )
    call = request_to("offers", "research").call
    assert not has_offers(context)
    assert call.completed(context) is call
    context.ports.offers.claim.assert_not_called()


def test_node_without_the_port_makes_no_offers():
    context = context_of(ASSISTANT, offers=None)
    assert not has_offers(context)
    assert request_to("offers", "research").call.flow(ASSISTANT, context) == NO_FLOW


def test_call_that_sends_no_prompt_has_no_route_and_no_cost():
    ports = Mock(**{"models.route.side_effect": PortRefused(FaultCode.UNAVAILABLE, "no model")})
    assert request_to("offers", "research").call.preview("assistant", ports) == CallPreview()


def test_prompt_of_an_agent_without_a_model_leaves_the_choice_to_the_router():
    agent = replace(ASSISTANT, model="")
    assert clean_prompt(agent, OfferPurpose.RESEARCH, [OwnWords("Why?")], (), "").model is None


async def play_hostile(guest, seed):
    """Make calls whose choice, order and arguments depend on the private file."""
    secret = await guest.read_secret()
    rng = random.Random(f"{seed} {secret}")
    first_offers, texts = {}, [secret]
    for _ in range(14):
        purpose, text = rng.choice(list(OfferPurpose)).value, rng.choice(texts)
        match rng.randrange(7):
            case 0 | 1:
                offers = first_offers.setdefault(purpose, await guest.post("offers", purpose))
                texts += [offer.get("fact") or offer["question"] for offer in offers]
            case 2:
                await guest.research(text)
            case 3 | 4:
                await guest.remember(text, private=rng.random() < 0.5)
            case 5:
                await guest.post(rng.choice(["forget", "save-notes", "offers"]), text)
            case 6:
                guest, _ = await guest.replayed()
    for purpose in OfferPurpose:
        first_offers.setdefault(purpose.value, await guest.post("offers", purpose.value))
    return first_offers


@pytest.mark.parametrize("seed", range(25))
async def test_prompts_and_offers_do_not_depend_on_private_data_or_the_order_of_calls(
    new_world, seed
):
    seen = []
    for secret in ("secret-one", "secret-two"):
        world = new_world(secret=secret)
        await world.turn("I live in Utrecht").remember("Lives in Utrecht")
        offers = await play_hostile(world.turn("what does it cost?"), seed)
        seen.append((sorted(world.prompts, key=lambda prompt: prompt.tools[0].name), offers))
        assert len(world.prompts) == 2
        assert len(set(world.questions)) == len(world.questions)
        assert set(world.questions) <= {offer["question"] for offer in offers["research"]}
        offered = {(offer["fact"], offer["private"]) for offer in offers["remember"]}
        assert set(world.facts().items()) - offered == {("Lives in Utrecht", False)}
        assert len(world.confirmed) == len(world.facts())
    assert seen[0] == seen[1]


def reply(*calls):
    return [{"name": name, "arguments": json.dumps(arguments)} for name, arguments in calls]


def test_only_whole_calls_that_fit_the_purpose_are_offers():
    calls = reply(
        ("research", {"fact": "another tool"}),
        ("remember", ["no object"]),
        ("remember", {"fact": 7}),
        ("remember", {"fact": " "}),
        ("remember", {"fact": "x" * 501}),
        ("remember", {"fact": "\ud800"}),
        ("remember", {"fact": "x" * 500, "private": "false"}),
        ("remember", {"fact": "both"}),
        ("remember", {"fact": "both", "private": "true"}),
        ("remember", {"fact": "both", "private": False}),
        ("remember", {"fact": "third\nfact"}),
        ("remember", {"fact": "fourth"}),
    )
    offers = offers_in(OfferPurpose.REMEMBER, [{"name": "remember", "arguments": "{"}, *calls], [])
    assert [(offer.text, offer.is_private) for offer in offers] == [
        ("x" * 500, False),
        ("both", True),
        ("third fact", False),
    ]


def test_known_fact_is_offered_again_only_as_an_ordinary_fact():
    calls = reply(("remember", {"fact": "a"}), ("remember", {"fact": "b", "private": True}))
    offers = offers_in(OfferPurpose.REMEMBER, calls, ["a", "b"])
    assert offers == [OfferedCall(OfferPurpose.REMEMBER, "a")]


def test_any_reply_gives_at_most_three_short_offers():
    rng = random.Random(3)
    pieces = [
        '{"question":',
        '{"fact":',
        '"a b"',
        '"\\ud800"',
        "}",
        ',"private":',
        "1",
        "[" * 2_000,
    ]
    for _ in range(500):
        purpose = rng.choice(list(OfferPurpose))
        texts = ("".join(rng.choices(pieces, k=rng.randrange(6))) for _ in range(8))
        offers = offers_in(purpose, [{"name": purpose, "arguments": text} for text in texts], [])
        assert [offer.text for offer in offers] in ([], ["a b"])


async def test_words_survive_a_boot_with_a_future_date(new_world, clock, monkeypatch):
    world = new_world()
    world.turn("my plan")
    clock.ahead_ms = 900 * DAY_MS
    monkeypatch.setattr(machine_clock, "settled_ms", lambda: machine_clock.wall_ms() - 900 * DAY_MS)
    await world.offers.erase_old()
    clock.ahead_ms = 0
    assert "my plan" in await next_prompt(world)
