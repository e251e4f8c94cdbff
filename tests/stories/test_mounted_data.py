"""A clinic mounts its data for an agent, and only permitted senders learn anything from it."""

import os
import re
import shlex
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from akshi_mesh.api.listeners import strangers
from akshi_mesh.client import InputRequired, NotCompleted, connect
from testnet.processes import NodeProcess
from tests.attacks.jail_helpers import IS_ROOT, ORDINARY, world_executable_python
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow, needs_jail]

CAP = "filesystem:patients"
STATS = """
import akshi, os, socket, sqlite3, time, urllib.request
process = os.urandom(8).hex()

def read(name="a.csv"):
    return open(f"/patients/{name}").read()

def throw(error):
    raise error

def until(name):
    akshi.task.log("info", f"waiting for {name}")
    while not os.path.exists(f"/patients/{name}"):
        time.sleep(0.005)

def answer(task):
    return eval(task.text)
"""
TYPED = """
import akshi, dataclasses, os, typing
seen = "with data" if os.path.exists("/patients") else "without data"

@dataclasses.dataclass
class Query:
    age: int
    mode: typing.Literal[seen] = seen

@akshi.typed
def answer(query: Query) -> dict[str, int]:
    return {open("/patients/a.csv").read(): "ill"}
"""
FRONT = """
import akshi
def answer(task):
    return repr(akshi.a2a.wait([akshi.a2a.send("self/stats", task.text)], 100_000))
"""
CONSUMER = """
import akshi
def answer(task):
    for entry in task.entries:
        data = open(f"/patients/{entry.text}").read()
        akshi.task.log("info", f"read {data}")
    return ""
"""
CONFIG = """
[clients]
port = 0
[[agents]]
name = "stats"
source = "../stats.py"
tier = 2
share_originators = true
capabilities = {{ http_fetch = true }}
endpoints.allowed = ["private http://127.0.0.1:{port}"]
approval.http_fetch = false
labels.trusted = ["peer:peer"]
[[agents]]
name = "typed"
source = "../typed.py"
tier = 2
[[agents]]
name = "front"
source = "../front.py"
tier = 2
capabilities.a2a = true
peers.allowed = ["self/stats"]
[[agents]]
name = "consumer"
source = "../consumer.py"
tier = 2
schedule = {{ on_journal = "visits", entries = true }}
"""


class OtherUsersNode(world.Node):
    def type(self, *arguments):
        command = [*self.process.command, *arguments, "--home", self.home]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return world.Typed(done.returncode, done.stdout, done.stderr)

    def ask(self, target, text):
        return self.type("task", "send", target, text, "--timeout", "5m", "--json").objects[0]


@dataclass
class Clinic:
    node: world.Node
    peer: world.Node
    data: Path
    site: socket.socket

    def mount(self, verb="allow", agent="stats"):
        return self.node.type("agents", verb, agent, f"filesystem:{self.data}", "--mount")

    def revoke(self):
        self.node.must("trust", "remove", "peer", "--cap", CAP)

    def own(self, code):
        task = self.node.ask("self/stats", code)
        return task["text"] or task["why"]

    def log(self, agent="stats"):
        return self.node.must("agents", "logs", agent, "--json").out

    def info(self, agent):
        return self.node.must("agents", "show", agent, "--json").objects[0]

    def approvals(self):
        return self.node.must("approvals", "list", "--json").objects

    def begin(self, name, then):
        """Start the peer's task, which evaluates `then` once the file `name` exists."""
        task = self.peer.process.client.send("clinic/stats", f"until({name!r}) or {then}")
        wait_until(lambda: f"waiting for {name}" in self.log(), "running task")
        return task


def failure_of(task):
    with pytest.raises(NotCompleted) as failed:
        task.result(wait_s=WAIT_S)
    assert "Alice" not in str(failed.value.task)
    return failed.value.task["why"].removeprefix('clinic says "')


AS_USER = pytest.param(True, id="as a user", marks=pytest.mark.job("night"))


@pytest.fixture(scope="module", params=[pytest.param(False, id="as we are"), *[AS_USER] * IS_ROOT])
def running(request):
    with world.directory() as at, socket.create_server(("127.0.0.1", 0)) as site:
        (at / "patients").mkdir()
        files = {"stats.py": STATS, "typed.py": TYPED, "front.py": FRONT, "outside": "hunter2"}
        files["consumer.py"] = CONSUMER
        for name, text in (files | {"patients/a.csv": "Alice", "patients/.env": "hunter2"}).items():
            (at / name).write_text(text)
        (at / "patients/link").symlink_to(at / "outside")
        config = CONFIG.format(port=site.getsockname()[1])
        if request.param:
            node = OtherUsersNode(world.node(at, "clinic", config, process=NodeProcess).process)
            who = f"--reuid={ORDINARY} --regid={ORDINARY} --clear-groups --pdeathsig=TERM".split()
            as_user = ("/usr/bin/setpriv", *who, "/usr/bin/env", "-i", f"HOME={at}")
            python = world_executable_python()
            node.process.command = (*as_user, python, *node.process.command[1:])
            for path in (at, *at.rglob("*")):
                os.lchown(path, ORDINARY, ORDINARY)
        else:
            node = world.node(at, "clinic", config)
        peer = world.node(at, "peer")
        with world.running(node, peer):
            node.trust(peer, "a2a:*", caps=("a2a", "http_fetch", CAP))
            peer.trust(node)
            yield Clinic(node, peer, at / "patients", site)


@pytest.fixture
def clinic(running):
    running.node.must("trust", "add", "peer", "--cap", CAP)
    assert "without secret masking" in running.mount().err
    return running


def test_permitted_task_reads_the_data_and_has_one_audit_record(clinic):
    task = clinic.peer.ask("clinic/stats", "read() + read()")
    assert task["text"] == "AliceAlice"
    records = clinic.node.must("audit", "tail", "--json").objects
    (record,) = (found for found in records if found["task_id"] == task["id"] and found["function"])
    assert (record["event"], record["detail"]) == ("allowed", "/patients")


def test_consumer_reads_the_mount_and_is_audited(clinic):
    clinic.node.must("agents", "allow", "consumer", "journal:visits")
    clinic.mount(agent="consumer")
    clinic.node.must("journal", "append", "visits", "a.csv")
    wait_until(lambda: "read Alice" in clinic.log("consumer"), "entry")
    records = clinic.node.must("audit", "tail", "--json").objects
    assert ("consumer", "filesystem.mount") in [(row["agent"], row["function"]) for row in records]


@pytest.mark.parametrize("agent", ["clinic/stats", "clinic/front"])
def test_sender_without_the_permission_gets_nothing_from_a_shared_process(clinic, agent):
    assert clinic.own("process") in clinic.peer.ask(agent, "process")["text"]
    clinic.revoke()
    told = str(clinic.peer.ask(agent, "read()"))
    assert "Alice" not in told
    clinic.node.must(*re.search(f"akshi-node (trust add .*? --cap {CAP})", told)[1].split())
    assert "Alice" in clinic.peer.ask(agent, "read()")["text"]


def test_scope_without_the_folder_gets_nothing(clinic):
    for node, target in ((clinic.node, "self/stats"), (clinic.peer, "clinic/stats")):
        sent = node.type("task", "send", target, "read()", "--scope", "filesystem:other")
        assert "may not read /patients" in sent.err


@pytest.mark.parametrize(("cap", "why"), [("journal", "may not read"), (CAP, "ValueError; ")])
def test_token_needs_the_folder_and_learns_only_the_class(clinic, cap, why, monkeypatch):
    for user in strangers({clinic.node.home.stat().st_uid}):
        monkeypatch.setenv("AKSHI_NODE_USER", user)
    add = ("client", "add", cap[:4], "--allow", "a2a:stats", "--cap", cap, "--json")
    (added,) = clinic.node.must(*add).objects
    with connect(added["mcp_url"].removesuffix("/mcp"), token=added["token"]) as client:
        assert why in failure_of(client.send("self/stats", "int(read())"))


@pytest.mark.parametrize(
    ("name", "then"), [("result", "read()"), ("question", "task.ask(read())"), ("never", "''")]
)
def test_permission_lost_in_mid_task_withholds_everything(clinic, name, then):
    process = clinic.own("process")
    task = clinic.begin(name, then)
    clinic.revoke()
    if name != "never":
        (clinic.data / name).touch()
    assert "may not read /patients" in failure_of(task)
    assert name == "result" or clinic.own("process") != process


def test_unmounting_ends_the_task_and_the_hint_mounts_again(clinic):
    task = clinic.begin("nothing", "''")
    assert clinic.mount("deny").code == 0
    assert "no longer mounted" in failure_of(task)
    assert "is not mounted" in clinic.mount("deny").err
    assert str(clinic.data) not in clinic.peer.ask("clinic/stats", "read()")["why"]
    clinic.node.must(*shlex.split(re.search("`akshi-node (.*)`", clinic.own("read()"))[1]))
    assert clinic.own("read()") == "Alice"


def test_next_task_reads_a_replaced_folder(clinic):
    listing = "str(__import__('os').listdir('/patients'))"
    assert "a.csv" in clinic.own(listing)
    old = clinic.data.rename(clinic.data.with_name("old"))
    try:
        clinic.data.mkdir()
        assert clinic.own(listing) == "[]"
    finally:
        old.rename(clinic.data)


def test_replaced_code_does_not_get_a_later_mount(clinic):
    assert "still read" in clinic.mount("deny").err
    task = clinic.peer.process.client.send("clinic/stats", "task.ask('Now?') and read()")
    with pytest.raises(InputRequired):
        task.result(wait_s=WAIT_S)
    (clinic.data.parent / "stats.py").write_text(f"{STATS}# reviewed")
    clinic.node.must("agents", "reload", "stats", "--approve")
    clinic.mount()
    clinic.node.must("agents", "restart", "stats")
    with suppress(NotCompleted):
        clinic.peer.process.client.reply(task.id, "yes", wait_s=WAIT_S)
    assert "FileNotFoundError" in failure_of(task)


def test_mount_keeps_labels_on_and_ends_with_its_grant(clinic):
    assert "--mount" in clinic.node.type("agents", "labels", "stats", "--off").err
    grant = f"filesystem:{clinic.data}"
    clinic.node.must("agents", "allow", "stats", f"{grant}-other")
    assert "mounted" in clinic.info("stats")
    clinic.node.must("agents", "deny", "stats", grant)
    clinic.node.must("agents", "allow", "stats", grant)
    assert "mounted" not in clinic.info("stats")


@pytest.mark.parametrize(
    "post",
    [
        "akshi.http.fetch(URL, method='POST', body=read())",
        "urllib.request.urlopen(URL, read().encode())",
    ],
)
def test_posting_the_data_needs_approval(clinic, post):
    url = f"'http://127.0.0.1:{clinic.site.getsockname()[1]}/'"
    task = clinic.peer.process.client.send("clinic/stats", post.replace("URL", url))
    wait_until(lambda: clinic.approvals() or task.info()["final"], "request")
    assert not task.info()["final"], task.info()["why"]
    (request,) = clinic.approvals()
    assert "files:/patients" in str(request)
    task.cancel()  # a denial would delay the request of the next test
    wait_until(lambda: not clinic.approvals(), "withdrawal")
    failure_of(task)
    clinic.site.setblocking(False)
    with pytest.raises(BlockingIOError):
        clinic.site.accept()


@pytest.mark.parametrize(
    ("code", "told"),
    [
        ("repr(read('.env'))", "''"),
        ("akshi.filesystem.read_file('/patients/.env')", "hides files"),
        ("akshi.files.text('/patients/.env').text", "hides files"),
        ("read('link')", "FileNotFoundError"),
        ("read('../outside')", "FileNotFoundError"),
        ("open('/patients/new', 'w')", "Read-only"),
    ],
)
def test_mount_gives_only_its_data(clinic, code, told):
    assert told in clinic.own(code)


@pytest.mark.parametrize(
    ("kind", "code"),
    [
        ("socket", "socket.socket(socket.AF_UNIX).connect('/patients/special')"),
        ("fifo", "os.open('/patients/special', os.O_RDWR)"),
    ],
)
def test_special_file_is_unusable_in_mid_task_and_then_refused(clinic, kind, code):
    task = clinic.begin(kind, code)
    special = clinic.data / "special"
    with socket.socket(socket.AF_UNIX) as listener:
        (listener.bind if kind == "socket" else os.mkfifo)(str(special))
        special.chmod(0o666)
        (clinic.data / kind).touch()
        assert failure_of(task).startswith("PermissionError")
        assert "outside the jail" in clinic.mount().err
        wait_until(lambda: "could not mount" in clinic.own("read()"), "rescan")
        special.unlink()
    clinic.node.must("agents", "restart", "stats")


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        ("throw(KeyError(SECRET * 900))", "KeyError"),
        ("throw(akshi.GiveUp(SECRET))", "an error"),
        ("print(SECRET) or os.abort()", "the agent's process ended"),
    ],
)
def test_peer_learns_the_class_and_the_log_has_the_text(clinic, code, kind):
    code = code.replace("SECRET", f"(read() + {kind[:2]!r})")
    assert failure_of(clinic.peer.process.client.send("clinic/stats", code)).startswith(f"{kind};")
    assert f"Alice{kind[:2]}" in clinic.log()


def test_only_the_owners_direct_task_gets_the_text(clinic):
    assert "Alice" in clinic.own("int(read())")
    told = clinic.node.ask("self/front", "int(read())")["text"]
    assert "ValueError" in told
    assert "Alice" not in told


def test_typed_agent_publishes_no_data_but_explains_invalid_input(clinic):
    clinic.mount(agent="typed")
    client = clinic.peer.process.client
    assert "return type" in failure_of(client.send("clinic/typed", {"age": 1}))
    assert "Alice" in clinic.log("typed")
    assert "age: " in failure_of(client.send("clinic/typed", {"age": "old"}))
    schema = clinic.info("typed")["input_schema"]
    assert "without data" in str(schema)


def test_remedies_for_wal_mode_and_file_modes_work(clinic):
    query = "str(*sqlite3.connect('/patients/a.db').execute('SELECT * FROM t'))"
    with closing(sqlite3.connect(clinic.data / "a.db")) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t AS SELECT 7")
    pragma = re.search("`(PRAGMA.*?)`", clinic.own(query))[1]
    with closing(sqlite3.connect(clinic.data / "a.db")) as database:
        database.execute(pragma)
    (clinic.data / "a.db").chmod(0)
    subprocess.run(re.search("`(chmod.*)`", clinic.own("read('a.db')"))[1].split(), check=True)
    assert clinic.own(query) == "(7,)"


@pytest.mark.job("night")
def test_dev_and_test_mount_sample_data():
    with world.directory() as at:
        node = world.node(at, "author")
        (at / "patients").mkdir()
        (at / "patients/a.csv").write_text("Alice")
        (at / "stats.py").write_text(STATS)
        (at / "early.py").write_text(STATS + "read()")
        (at / "test_stats.py").write_text(
            "from akshi_testing import ask\n"
            f"def test_read(): assert ask('{at}/stats.py', 'read()') == 'Alice'"
        )
        options = ("--mount", f"{at}/patients", "--tier", "2")
        with world.running(node):
            for name, told in (("stats", "Alice"), ("early", "answer()")):
                dev = ("agents", "dev", f"{at}/{name}.py", "read()", "--once")
                assert told in node.must(*dev, *options).out
        assert "--tier 2" in node.type("agents", "test", *options[:2]).err
        program = Path(sys.executable).with_name("akshi-node")
        test = [program, "agents", "test", at / "test_stats.py", *options, "--home", node.home]
        subprocess.run(test, check=True, env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"})
