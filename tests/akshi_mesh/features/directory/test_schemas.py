"""Schemas in the directory never displace other facts, and a peer's schemas are untrusted."""

import json
import random
from dataclasses import replace

from akshi_mesh.features.directory.messages import ANSWER, pack_answer, unpack_answer
from akshi_mesh.features.directory.operations import AgentHealth
from akshi_mesh.features.directory.profiles import AgentProfiles
from identity import cbor
from sandbox.agent_spec import AgentSpec
from sandbox.formats.a2a.profile import Profile
from sandbox.formats.agent_schemas import SCHEMA_KEYS, UNKNOWN_SCHEMAS, read_schemas
from sync.storage.database import Database


def schemas(default):
    return read_schemas(
        json.dumps({"input_schema": {"default": default}, "output_schema": {}}, ensure_ascii=False)
    )


def test_largest_schemas_are_dropped_first():
    sizes = {"a": 8_000, "b": 6_000, "c": 1}
    agents = {name: Profile(schemas=schemas([0.5, "ø" * size])) for name, size in sizes.items()}
    listed = unpack_answer(pack_answer(agents)).agents
    assert listed == agents | {"a": Profile(schemas=UNKNOWN_SCHEMAS)}


def test_schemas_leave_the_rest_of_any_response_unchanged():
    rng = random.Random(1)
    for count in (1, 5, 20, 60, 140, 150, 300):
        plain = {
            f"a{at:0{rng.randrange(63)}}": Profile("x" * rng.randrange(9_000 // count))
            for at in range(count)
        }
        health = dict.fromkeys(plain, AgentHealth("ready", "1.0", 1, 2))
        typed = {
            name: replace(plain[name], schemas=schemas("x" * rng.randrange(3_000)))
            for name in plain
        }
        answer = unpack_answer(pack_answer(typed, health))
        stripped = {name: replace(profile, schemas="") for name, profile in answer.agents.items()}
        assert replace(answer, agents=stripped) == unpack_answer(pack_answer(plain, health))


def test_damaged_schemas_of_a_peer_do_not_hide_its_agent():
    rng = random.Random(1)
    valid = schemas([0.5, "a"])
    damaged = [7, [], "[]", "[" * 9_000, valid.replace("0.5", "NaN"), valid[:-1] + ',"health":1}']
    for _ in range(200):
        at = rng.randrange(len(valid))
        damaged.append(valid[:at] + rng.choice('[]{}",\\0') + valid[at + 1 :])
    for text in damaged:
        body = ANSWER + cbor.dumps({"agents": [{"name": "sales", "schemas": text}]})
        assert tuple(unpack_answer(body).agents["sales"].parsed_schemas) in ((), SCHEMA_KEYS)


def test_secret_in_a_default_is_neither_stored_nor_listed():
    database = Database.open(":memory:", schemas=())
    profiles = AgentProfiles(
        database,
        {"sales": AgentSpec("sales", "/sales.wasm")},
        None,
        is_stopped=bool,
        note=print,
        cleaned=lambda text: text.replace("hunter2", "[redacted]"),
    )
    profiles.keep_card("sales", Profile(schemas=schemas("hunter2")))
    assert profiles.card_of("sales").schemas == schemas("[redacted]")
    assert "hunter2" not in database.value("SELECT profile FROM agent_cards")
