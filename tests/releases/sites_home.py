"""Three homes with what release 0.12.0 introduced, and with requests that wait for approval.

The headquarters is the top of a tree. It has invited the depot, which has invited the laptop and a
thief. It has erased one record, and removed the thief together with its edit.

Each agent of the headquarters is written into runtime.toml by hand, and has a waiting task:

    order1, order2    have run a step and wait for a decision, in tiers 1 and 2
    sender1, sender2  wait to send a POST, in tiers 1 and 2; the second has one of two votes
    proxy             is a `url` agent, and waits to call its server
    adviser           has a model, a database and the folder `notes`, and waits to send a POST

The recorder and test_sites_home.py both use this module.
"""

from contextlib import contextmanager

from tests.http_server import LoopbackServer, QuietHandler
from tests.releases.assistant_home import ROUTE, scripted_model
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "sites.tar.xz"
FACTS = "sites.json"
HOMES = ("hq", "depot", "laptop")
FOLDERS = (*HOMES, "notes")
SHOP_PORT = 28_629  # see assistant_home.TELEGRAM_PORT; the waiting requests contain it
SHOP = f"http://127.0.0.1:{SHOP_PORT}"
NOTE = "The rope is in aisle 4."

_ORDER = f"""import uuid, akshi

def reserve(item):
    ticket = uuid.uuid4().hex
    akshi.http.fetch("{SHOP}/reserve", method="POST", body=ticket)
    akshi.journal.append("reserved", ticket)
    return ticket

def answer(task):
    ticket = akshi.step(reserve, task.text)
    approval = akshi.approval(f"3 x {{task.text}}", data={{"ticket": ticket}})
    return f"{{ticket}} {{approval.note}}"
"""
_SENDER = f"""import akshi

def answer(task):
    return str(akshi.http.fetch("{SHOP}/" + task.text, method="POST", body="3 x rope").status)
"""
_ADVISER = f"""import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS advice (text)")
    if task.text == "recall":
        return " ".join(text for [text] in akshi.database.query("SELECT text FROM advice").rows)
    note = akshi.filesystem.read_file("/notes/rope.txt").decode()
    advice = akshi.Assistant("Advise.").run(f"say {{note}}")
    if task.text == "store":
        akshi.database.execute("INSERT INTO advice VALUES (?)", advice)
    else:
        akshi.http.fetch("{SHOP}/" + task.text, method="POST", body=advice)
    return advice
"""
_ASKS = 'approval.http_fetch = { when = "always", timeout_s = 86400 }'
_CONFIG = f"""
[approval]
operators = ["depot"]
[[agents]]
name = "order1"
source = "order.py"
capabilities = {{ http_fetch = true, journal = true }}
endpoints.allowed = ["private {SHOP}"]
[[agents]]
name = "order2"
source = "order.py"
tier = 2
capabilities = {{ http_fetch = true, journal = true }}
endpoints.allowed = ["private {SHOP}"]
[[agents]]
name = "sender1"
source = "sender.py"
capabilities.http_fetch = true
endpoints.allowed = ["private {SHOP}"]
{_ASKS}
[[agents]]
name = "sender2"
source = "sender.py"
tier = 2
capabilities.http_fetch = true
endpoints.allowed = ["private {SHOP}"]
approval.http_fetch = {{ when = "always", timeout_s = 86400, quorum = 2 }}
[[agents]]
name = "proxy"
url = "{SHOP}/proxy"
endpoints.allowed = ["private {SHOP}"]
approval.http_fetch = {{ when = "always", timeout_s = 86400, allow = ["GET {SHOP}"] }}
[[agents]]
name = "adviser"
source = "adviser.py"
capabilities = {{ inference = true, database = true, filesystem = true, http_fetch = true }}
filesystem.allowed = ["../notes"]
endpoints.allowed = ["private {SHOP}"]
{_ASKS}
"""
AGENTS = ("order1", "order2", "sender1", "sender2", "proxy", "adviser")
_CARD = {
    "name": "shop",
    "supportedInterfaces": [
        {"url": f"{SHOP}/proxy", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
    ],
}
_MESSAGE = {"messageId": "1", "role": "ROLE_AGENT", "parts": [{"text": "200"}]}


class _Shop(QuietHandler):
    """Records each POST, and answers every request as an A2A server."""

    def do_POST(self):
        body = self.read_body()
        self.server.posts.append((self.path, body.decode()))
        self.send_json(200, {"jsonrpc": "2.0", "id": 1, "result": {"message": _MESSAGE}})

    def do_GET(self):
        self.send_json(200, _CARD)


@contextmanager
def shop():
    """Serve `SHOP`, and yield the list of its POSTs, as (path, body)."""
    server = LoopbackServer(_Shop, SHOP_PORT)
    server.posts = []
    with server:
        yield server.posts


def stock(node):
    records = node.post("records_list", journal="stock")["records"]
    return {record["id"]: record["value"] for record in records}


def stored(node):
    """Return what a running node says about the tree."""
    return {
        "records": node.post("records_list", journal="stock")["records"],
        "prices": node.texts("prices"),
        "trust": node.post("trust_list"),
    }


def _invite(upstream, node):
    rights = ("--allow=journal:stock", "--read-only=prices")
    invitation = upstream.command("invite", "--name", node.home.name, *rights)
    node.command("join", "--name", upstream.home.name, typed=invitation)


def _grow_tree(hq, depot, laptop, thief):
    _invite(hq, depot)
    _invite(depot, laptop)
    hq.post("journal_append", journal="prices", text="rope 19.90")
    laptop.command("records", "update", "stock", "rope", "qty:=40")
    laptop.command("records", "update", "stock", "L-17", "borrower=Ann")
    with thief.running("--listen", "off"):
        _invite(depot, thief)
        wait_for(lambda: "rope" in stock(thief))
        thief.command("records", "update", "stock", "rope", "qty:=0")
        wait_for(lambda: stock(hq) == {"rope": {"qty": 0}, "L-17": {"borrower": "Ann"}})
    hq.command("trust", "remove", "depot/thief", "--undo-after=1d", "--yes")
    hq.command("records", "erase", "stock", "L-17", "--yes")
    for node in (hq, depot, laptop):
        wait_for(lambda node=node: stock(node) == {"rope": {"qty": 40}} and node.texts("prices"))


def _leave_waiting(hq, agent):
    """Send a task to `agent`, and return the request on which it waits."""
    task_id = hq.post("task_send", target=f"self/{agent}", text=agent, expires_s=20 * 86_400)["id"]

    def pending():
        task = hq.post("task_get", task_id=task_id)
        assert not task["final"], task
        return [row for row in hq.post("approvals_list", state="pending") if row["agent"] == agent]

    return wait_for(pending)[0]


def populate(work, commit):
    """Create `FOLDERS` in `work`, and return what the nodes report."""
    python = installed(commit, under=work) / ".venv/bin/python"
    hq, depot, laptop, thief = (Node(work / name, python) for name in (*HOMES, "thief"))
    for node in (hq, depot, laptop, thief):
        node.command("init")
    (work / "notes").mkdir()
    (work / "notes/rope.txt").write_text(NOTE)
    for name, source in (("order", _ORDER), ("sender", _SENDER), ("adviser", _ADVISER)):
        (hq.home / f"{name}.py").write_text(source)
    with (
        scripted_model() as model,
        shop() as posts,
        hq.running(*LISTEN),
        depot.running(*LISTEN),
        laptop.running("--listen", "off"),
    ):
        _grow_tree(hq, depot, laptop, thief)
        (hq.home / "runtime.toml").write_text(f'{ROUTE}base_url = "{model.url}"\n{_CONFIG}')
        hq.command("reload")
        assert hq.ask("self/adviser", "store") == NOTE
        requests = {agent: _leave_waiting(hq, agent) for agent in AGENTS}
        hq.approve(requests["sender2"])
        for agent in ("order1", "order2", "sender1", "proxy"):
            wait_for(lambda agent=agent: hq.post("agents_show", agent=agent)["tasks_parked"])
        wait_for(lambda: len(depot.post("approvals_list", state="pending")) == len(AGENTS))
        return {
            "model_url": model.url,
            "requests": requests,
            "tickets": dict(zip(("order1", "order2"), (body for _, body in posts), strict=True)),
            **{node.home.name: stored(node) for node in (hq, depot, laptop)},
        }
