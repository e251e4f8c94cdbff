"""The node's log of agent output and host calls."""

import pytest
import trio

from akshi_mesh.features.agents.log_store import CHARS_KEPT
from akshi_mesh.features.agents.running.agent_log import KEPT_MS, STORE_S, AgentLog, remedy
from sandbox.errors import Fault, FaultCode, MissingRight
from tests.akshi_mesh.features.agents.logs import empty_log
from tests.promises import world

TASK = b"\x01" * 32
OTHER = b"\x02" * 32
NO_JOURNAL = MissingRight("clerk", "journal")
DENIED = Fault(FaultCode.CAPABILITY_DENIED, str(NO_JOURNAL), missing=NO_JOURNAL)


@pytest.mark.parametrize(
    ("section", "target", "allowed"),
    [
        ("peers", "bob/reader", "bob/reader"),
        ("filesystem", "/notes", "notes"),
        ("endpoints", "GET https://example.org", "GET example.org"),
        ("endpoints", "POST http://127.0.0.1:8000", "private POST http://127.0.0.1:8000"),
    ],
)
def test_allowlist_denial_suggests_config_line_for_target(section, target, allowed) -> None:
    missing = MissingRight("clerk", "any", target, section)
    assert remedy(missing) == f'[agents.{section}] allowed = ["{allowed}"]'


def test_capability_denial_suggests_enabling_capability() -> None:
    missing = MissingRight("clerk", "filesystem", "/notes")
    assert remedy(missing) == "[agents.capabilities] filesystem = true"


def test_denial_without_missing_right_has_no_suggestion() -> None:
    assert remedy(Fault(FaultCode.NOT_ALLOWED, str(NO_JOURNAL)).missing) == ""


async def test_read_waits_for_next_line_of_given_task(
    autojump_clock: trio.testing.MockClock,
) -> None:
    kept = empty_log()
    kept.log_guest_line(agent="clerk", task_id=TASK, level="info", text="first")
    async with trio.open_nursery() as nursery:

        async def speak() -> None:
            await trio.sleep(1)
            kept.log_guest_line(agent="clerk", task_id=b"\x02" * 32, level="info", text="another's")
            await trio.sleep(1)
            kept.guest_called(
                agent="clerk", task_id=TASK, function="journal.append", target="", fault=DENIED
            )

        nursery.start_soon(speak)
        (line,) = await kept.read("clerk", after=1, task_prefix="0101", wait_s=5)
    assert (line.number, line.kind, line.remedy) == (
        3,
        "refused",
        "[agents.capabilities] journal = true",
    )
    assert trio.current_time() == 2
    assert await kept.read("clerk", after=3, task_prefix="", wait_s=5) == []


@pytest.mark.job("long")
async def test_log_size_is_bounded_under_flood() -> None:
    kept = empty_log()
    for number in range(2_000):
        kept.log_guest_line(
            agent="clerk", task_id=TASK, level="info", text=f"{number} " + "x" * 9_999
        )
    lines = await kept.read("clerk", after=0, task_prefix="", wait_s=0)
    assert lines[-1].text.startswith("1999 ")
    assert sum(len(line.text) for line in lines) <= CHARS_KEPT


def say(kept, text, task_id=TASK, agent="clerk"):
    kept.log_guest_line(agent=agent, task_id=task_id, level="info", text=text)


async def stop(kept):
    with trio.move_on_after(0):
        await kept.run()


async def texts(kept, agent="clerk"):
    return [line.text for line in await kept.read(agent, after=0, task_prefix="", wait_s=0)]


async def test_lines_outlive_a_stop_and_a_kill_in_order(autojump_clock):
    first = empty_log()
    say(first, "odd \0 \ud800")
    await stop(first)
    second = AgentLog(first.store, str)
    second.guest_called(agent="clerk", task_id=TASK, function="f", target="", fault=DENIED)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(second.run)
        await trio.sleep(STORE_S + 1)
        odd, refused = first.store.read("clerk", after=0)
        nursery.cancel_scope.cancel()
    assert odd.text == "odd \0 ?"
    assert refused.command == "akshi-node agents allow clerk journal"


async def test_stored_lines_are_bounded_for_each_agent_and_expire():
    kept = empty_log()
    say(kept, "quiet", agent="other")
    for batch in range(3):
        for _ in range(100):
            say(kept, f"{batch} " + "x" * 2_000)
        await stop(kept)
    lines = kept.store.read("clerk", after=0)
    assert CHARS_KEPT - 4_000 < sum(line.chars for line in lines) <= CHARS_KEPT
    assert {line.text[0] for line in lines} == {"1", "2"}
    assert await texts(kept, "other") == ["quiet"]
    await kept.delete_old(["clerk"])
    assert kept.store.agents() == ["clerk"]
    kept.wall_ms = lambda: KEPT_MS + 8
    await kept.delete_old(["clerk"])
    assert kept.store.agents() == []


async def test_no_field_of_a_stored_line_has_a_secret():
    kept = empty_log()
    kept.cleaned = lambda text: text.replace("hunter2", "*")
    missing = MissingRight("clerk", "a2a", "hunter2/a", "peers")
    fault = Fault(FaultCode.NOT_ALLOWED, str(missing), missing=missing)
    kept.guest_called(agent="clerk", task_id=TASK, function="f", target="", fault=fault)
    await stop(kept)
    (line,) = kept.store.read("clerk", after=0)
    assert all("*/a" in text for text in (line.text, line.remedy, line.command))


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize(("agent", "left"), [("clerk", ["idle"]), (None, [])])
async def test_erasing_a_task_deletes_lines_that_may_quote_it(is_stored, agent, left):
    kept = empty_log()
    say(kept, "its own")
    say(kept, "overlapping", b"")
    say(kept, "another's", OTHER)
    say(kept, "idle", b"", "other")
    if is_stored:
        await stop(kept)
    kept.erase_task(TASK, agent)
    await stop(kept)
    assert await texts(kept) == ["another's"]
    assert await texts(kept, "other") == left


TALKER = """\
import akshi
def answer(task):
    print("heard", task.text[::-1])
    return "done"
"""


@pytest.mark.slow("processes")
def test_log_survives_a_restart_until_its_data_is_erased():
    def logged():
        return node.must("agents", "logs", "clerk").out

    def is_stored(word):
        return any(word.encode() in file.read_bytes() for file in node.home.glob("node.db*"))

    def set_secret(name, value):
        words = ("secrets", "set", name, "--endpoint", f"https://{name}.example")
        assert node.type(*words, stdin=value.encode()).code == 0

    # Only the log has these words, because the agent reverses its task's text.
    removed, erased, purged = "qzremoved", "qzerased", "qzpurged"
    secret = "kq7Zp2Lw9Xc4Vb8Nm3Rt6Yh"
    offline_secret = "Jd5Gs1Fa8Ue2Io7Py4Tr9Wn"
    with world.directory() as folder:
        node = world.node(folder, "node")
        (folder / "clerk.py").write_text(TALKER)
        with world.running(node):
            node.must(
                "agents", "add", str(folder / "clerk.py"), "--tier", "2", "--cap", "journal:notes"
            )
            tasks = [node.ask("self/clerk", word[::-1]) for word in (removed, erased, secret)]
            node.ask("self/clerk", offline_secret[::-1])
        assert is_stored(offline_secret)
        set_secret("offline", offline_secret)
        with world.running(node):
            world.wait_until(lambda: not is_stored(offline_secret), "the start redacts the secret")
            assert all(f"heard {word}" in logged() for word in (removed, erased, secret))
            assert is_stored(secret)

            set_secret("key", secret)
            world.wait_until(lambda: not is_stored(secret), "the secret is redacted")
            assert logged().count("heard [redacted]") == 2

            node.must("task", "remove", tasks[0]["id"], "--yes")
            assert (removed in logged(), is_stored(removed)) == (False, False)
            assert erased in logged()

            node.must("journal", "append", "notes", "text")
            (entry,) = node.must("journal", "read", "notes", "--json").objects
            node.must("journal", "erase", "notes", entry["id"], "--yes")
            assert logged() == ""
            world.wait_until(lambda: not is_stored(erased), "the line is erased")
            node.ask("self/clerk", purged[::-1])
        assert is_stored(purged)
        node.must("agents", "remove", "clerk", "--purge", "--yes")
        with world.running(node):
            world.wait_until(lambda: not is_stored(purged), "the line is purged")
