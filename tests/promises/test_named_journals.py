"""Nobody gets anything of a named journal without the grant, and its label stays with it."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.client import NotCompleted, connect
from akshi_mesh.features.journal import operations as journals
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

READING = "level 2.31"
# Each task is a Python expression.
AGENT = """
import akshi
from akshi import journal

def ask(target, text):
    return akshi.a2a.wait([akshi.a2a.send(target, text)], 200_000)

def answer(task):
    return repr(eval(task.text))
"""
NATIVE = """
from akshi_agent import journal, serve

serve(lambda task: repr(eval(task.text)))
"""
READ = "journal.open('readings').read()"
DELEGATE = f"ask('self/monitor', {READ!r})"
NO_CAP = "may not use journal for readings"


def add(node, name, *options):
    source = node.home.parent / f"{name}.py"
    source.write_text(AGENT)
    return node.must("agents", "add", str(source), "--no-trial", *options)


def ask(node, target, text=READ, *options):
    typed = node.type("task", "send", target, text, *options)
    return typed.out + typed.err


def assert_refused(said, why):
    assert why in said
    assert READING not in said


@pytest.fixture(scope="module")
def base():
    with world.directory() as parent:
        node = world.node(parent, "base", "[clients]\nport = 0\n")
        with world.running(node):
            node.must("journal", "append", "readings", READING, "--tag", "north")
            assert "use journal:readings" in add(node, "monitor", "--cap", "journal:readings").err
            add(node, "front", "--cap", "journal", "--cap", "a2a:self/*")
            yield node


@pytest.fixture
def peer(base, request):
    node = world.node(base.home.parent, request.node.name.split("_")[1])
    with world.running(node):
        yield node


def test_owner_grants_and_denies_reading_and_writing(base):
    add(base, "clerk", "--cap", "journal")
    append = "journal.open('alarms').append('a', 'é' * 8_000)"
    assert_refused(ask(base, "self/clerk"), "agents allow clerk journal:readings\n")
    base.must("agents", "allow", "clerk", "journal:readings", "journal:alarms")
    assert READING in ask(base, "self/clerk", "journal.open('readings').find('level')")
    assert "agents allow clerk journal:alarms --write" in ask(base, "self/clerk", append)
    mixed = base.type("agents", "allow", "clerk", "journal:alarms", "filesystem:/usr", "--write")
    assert "cannot mix" in mixed.err
    base.must("agents", "allow", "clerk", "journal:alarms", "--write")
    assert "alarms (writable)" in base.must("agents", "caps", "clerk").out
    assert "journal:alarms" in base.must("agents", "show", "clerk").out
    assert "not enabled" in base.type("agents", "labels", "clerk", "--clear").err
    ask(base, "self/clerk", f"{append}, 1 / 0")
    ask(base, "self/clerk", append)
    assert len(base.must("journal", "read", "alarms", "--json").objects) == 1
    base.must("agents", "deny", "clerk", "journal:alarms", "--write")
    assert "--write" in ask(base, "self/clerk", append)
    assert "still use journal:readings" in base.must("agents", "deny", "clerk", "journal").err
    base.must("agents", "deny", "clerk", "journal:readings")
    assert_refused(ask(base, "self/clerk"), "[agents.journals]")
    assert base.type("agents", "deny", "clerk", "journal:readings").code == 2
    assert base.type("agents", "allow", "clerk", "journal:*").code == 2


def test_named_journal_neither_needs_nor_gives_the_agents_own(base):
    assert READING in ask(base, "self/monitor")
    assert "no capability journal" in ask(base, "self/monitor", "journal.read()")
    assert "[agents.journals]" in ask(base, "self/monitor", "journal.open('monitor').read()")


def test_read_and_latest_page_through_large_entries(base):
    add(base, "pager")
    base.must("agents", "allow", "pager", "journal:large", "--write")
    large = "journal.open('large')"
    ask(base, "self/pager", f"[{large}.append(f't{{n}}', chr(34) * 9_000) for n in range(70)]")
    base.must("journal", "append", "large", "newer", "--tag", "t7")
    assert ask(base, "self/pager", f"len({large}.latest())") == "70\n"
    assert (
        ask(base, "self/pager", f"[e.text for e in {large}.latest('t7*').values()]")
        == "['newer']\n"
    )
    assert ask(base, "self/pager", f"{large}.read({large}.read()[1])[0][0].tag") == "'t25'\n"


def test_peer_needs_the_capability_also_for_a_subtask(base, peer):
    base.trust(peer, "a2a:*", address=False, caps=("journal", "a2a"))
    peer.trust(base)
    assert_refused(ask(peer, "base/monitor"), "--cap journal:readings")
    assert_refused(ask(peer, "base/monitor", READ, "--scope", "journal:readings"), NO_CAP)
    assert_refused(ask(peer, "base/front", DELEGATE), NO_CAP)
    base.must("trust", "add", peer.did, "--cap", "journal:readings")
    assert READING in ask(peer, "base/monitor", READ, "--scope", "journal:readings")
    assert READING in ask(peer, "base/front", DELEGATE)


def test_inviter_does_not_get_a_journal_that_an_agent_writes(base, peer):
    add(base, "logger")
    base.must("agents", "allow", "logger", "journal:unwritten", "--write")
    joined = base.join(peer.must("invite", "--allow", "journal:unwritten").out)
    assert "'unwritten' is private" in joined.err


def test_holder_of_a_grant_needs_the_capability(base, peer):
    def use_grant(cap):
        token = base.home.parent / "token"
        token.write_text(base.must("grant", "make", peer.did, *terms, cap).out)
        peer.must("grant", "use", str(token))

    terms = ("--allow", "a2a:monitor", "--until", "1h", "--cap")
    use_grant("journal")
    peer.trust(base)
    assert_refused(ask(peer, "base/monitor"), NO_CAP)
    use_grant("journal:readings")
    world.wait_until(lambda: READING in ask(peer, "base/monitor"), "the second grant")


def test_device_has_all_journals_until_it_is_restricted(base, peer):
    line = base.must("devices", "add", "laptop", "--own-name", "base").out
    assert peer.join(line, "--accept").code == 0
    world.wait_until(lambda: READING in ask(peer, "base/monitor"), "the device's role")
    assert READING in ask(peer, "base/front", DELEGATE)
    base.must("trust", "remove", "laptop", "--cap", "mcp")
    assert_refused(ask(peer, "base/monitor"), NO_CAP)
    assert_refused(ask(peer, "base/front", DELEGATE), NO_CAP)


@pytest.mark.parametrize(("name", "cap"), [("bare", "journal"), ("named", "journal:readings")])
def test_client_needs_the_capability(base, name, cap):
    terms = ("--allow", "a2a:*", "--cap", "a2a", "--cap", cap)
    (made,) = base.must("client", "add", name, *terms, "--json").objects
    with connect(made["mcp_url"].removesuffix("/mcp"), token=made["token"]) as client:
        with pytest.raises(Denied):
            client.call(journals.newest, "readings")
        for target, text in (("self/monitor", READ), ("self/front", DELEGATE)):
            try:
                said = client.ask(target, text)
            except NotCompleted as failure:
                said = str(failure)
            assert (READING in said, NO_CAP in said) == (name == "named", name == "bare"), said


def test_deployer_and_package_get_no_named_journal(base, peer):
    def pack(name, version):
        path = str(base.home.parent / f"{name}-{version}.akshi")
        peer.must("agents", "pack", name, "--version", version, "--out", path)
        return path

    def wait_for_approval(why):
        world.wait_until(lambda: why in base.must("approvals", "list", "--json").out, why)

    base.trust(peer, address=False)
    peer.trust(base)
    base.must("deploy", "allow", peer.name, "--agent", "*", "--cap", "journal")
    add(peer, "guest", "--cap", "journal", "--cap", "journal:readings")
    peer.must("agents", "deploy", pack("guest", "1"), "--to", "base")
    assert_refused(ask(base, "self/guest"), "[agents.journals]")
    base.must("agents", "allow", "guest", "journal:empty")
    peer.type("agents", "deploy", pack("guest", "2"), "--to", "base", "--wait", "0")
    wait_for_approval("journal:empty is beyond the ceiling")

    add(peer, "empty", "--cap", "journal")
    namesake = pack("empty", "1")
    refused = base.type("agents", "add", namesake, "--signer", peer.did, "--cap", "journal")
    assert "guest uses journal empty" in refused.err
    peer.type("agents", "deploy", namesake, "--to", "base", "--wait", "0")
    wait_for_approval("your journal empty")


@pytest.mark.parametrize(("writer", "name"), [("scribe", "minutes"), ("diary", "diary")])
def test_label_of_a_journal_outlives_its_writer(base, writer, name):
    reader = f"{name}-reader"
    read = f"journal.open({name!r}).read()"
    add(base, writer, "--labels", "--cap", "journal", "--cap", "journal:readings")
    add(base, reader, "--cap", f"journal:{name}")
    base.must("agents", "allow", writer, f"journal:{name}", "--write")
    ask(base, f"self/{writer}", f"journal.open({name!r}).append('', 'harmless')")
    assert "harmless" in ask(base, f"self/{reader}", read)
    ask(base, f"self/{writer}", f"journal.open({name!r}).append('', str({READ}))")
    last = ("labels", writer, "--off") if writer != name else ("labels", writer)
    for command in (("labels", writer, "--clear"), last, ("remove", writer, "--purge", "--yes")):
        base.must("agents", *command)
        assert_refused(ask(base, f"self/{reader}", read), f"agents labels {reader} --on")
    base.must("agents", "labels", reader, "--on")
    assert READING in ask(base, f"self/{reader}", read)
    assert "readings" in base.must("agents", "labels", reader).out
    base.must("agents", "labels", reader, "--clear")
    assert "readings" not in base.must("agents", "labels", reader).out


def test_append_after_an_unlabeled_write_asks_and_always_names_the_journal(base):
    add(base, "copier", "--labels", "--cap", "journal:front")
    base.must("agents", "allow", "copier", "journal:copies", "--write")
    ask(base, "self/front", "journal.append('', 'anything')")
    copy = "journal.open('copies').append('', str(journal.open('front').read()))"
    ask(base, "self/copier", copy, "--no-wait")

    def requests():
        found = base.must("approvals", "list", "--json").objects
        return [request for request in found if request["agent"] == "copier"]

    world.wait_until(requests, "the request")
    assert "write into this journal" in base.must("approvals", "show", requests()[0]["id"]).out
    base.must("approvals", "always", requests()[0]["id"], "--yes")
    assert "append copies" in base.must("agents", "labels", "copier").out
    world.wait_until(lambda: "anything" in base.must("journal", "read", "copies").out, "the entry")


def test_native_agent_uses_only_its_journals_and_stores_no_secret(base):
    folder = base.home.parent / "native"
    folder.mkdir()
    (folder / "agent.py").write_text(NATIVE)
    base.must("agents", "add", str(folder), "--tier", "2", "--no-trial")
    assert_refused(ask(base, "self/native"), "[agents.journals]")
    base.must("agents", "allow", "native", "journal:readings", "journal:out", "--write")
    assert READING in ask(base, "self/native")
    assert READING in ask(base, "self/native", "journal.open('readings').latest()['north']")
    assert READING in ask(base, "self/native", "journal.open('readings').find('level')")
    ask(base, "self/native", "journal.open('out').append('', 'written')")
    assert "written" in base.must("journal", "read", "out").out
    secret = 'q7Zk2VxN"9fLp4RtB"8wYc3HjM"6sDg1AeU5'  # JSON escapes it inside the base64
    options = ("--endpoint", "a.example", "--agent", "native")
    stored = base.type("secrets", "set", "KEY", *options, stdin=secret.encode())
    assert stored.code == 0, stored.err
    leak = f"journal.open('out').append('', {secret[::-1]!r}[::-1])"
    assert "contains the secret" in ask(base, "self/native", leak)
