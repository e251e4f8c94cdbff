"""A node that gives one access of each kind, is backed up, and then withdraws them all."""

import json
import shutil
from contextlib import ExitStack, closing, contextmanager

from akshi_mesh.client import connect
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.task import operations as tasks
from sync.storage.database import Database
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.testnet.pair import reserved_port

SECRET = "7f3c9a1e5b7d2468c0ffee42"
VISITORS = ("peer", "grant", "late-grant", "device", "member")
KINDS = (*VISITORS, "token", "secret", "permission", "rule", "payments")
CHARGE = {"amount_micros": 1, "currency": "EUR", "rail": "ledger", "payee": "shop"}


class Site(QuietHandler):
    """Answers `/secret` only to a request that has the secret."""

    def do_GET(self):
        is_refused = self.path == "/secret" and SECRET not in str(self.headers)
        self.send_body(200, b"refused" if is_refused else b"served")


def _agents(url):
    caller = world.HOSTILE / "caller.wasm"
    ask = {"rule": f'{{ allow = ["GET {url}"] }}'}
    config = "".join(
        world.agent(name, caller, capabilities=["http_fetch"])
        + f'[agents.endpoints]\nallowed = ["private {url}"]\n'
        + f"[agents.approval]\nhttp_fetch = {ask.get(name, 'false')}\n"
        for name in ("secret", "permission", "rule")
    )
    return (
        config
        + world.agent("payments", caller, capabilities=["spend"])
        + '[agents.spend]\ndaily = "9.00EUR"\nrails = ["ledger"]\n'
        + "[agents.approval]\nspend = false\n"
    )


def zero_page(node, table):
    path = node.process.home.database_path
    with closing(Database.open(str(path), schemas=())) as database:
        page = database.value("SELECT rootpage FROM sqlite_schema WHERE name = ?", (table,))
        size = database.value("PRAGMA page_size")
    with path.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(bytes(size))


class WithdrawnAccess:
    """`owner` is the node under test. Each visitor and agent is named after its kind of access."""

    def __init__(self, directory, url, listen):
        self.directory = directory
        self.url = url
        self.listen = listen
        self.backup = directory / "backup"
        self.owner = world.node(directory, "owner", _agents(url))
        self.registrar = world.node(directory, "registrar")
        self.visitors = {kind: world.node(directory, kind) for kind in VISITORS}

    def give(self):
        owner, registrar = self.owner, self.registrar
        peer, holder, late_holder, device, member = self.visitors.values()
        registrar.must("fleet", "init", "--no-broker")
        line = registrar.must("fleet", "invite", "--uses", "2").out
        for node in (owner, member):
            assert node.join(line, "--name", node.name).code == 0
        owner.trust(peer, "a2a:secret", address=False)
        for node in (peer, holder, late_holder, member):
            node.trust(owner)
        self.grant_id = self.give_grant(holder)
        self.code = add_device(owner, device)
        (self.client,) = owner.must("client", "add", "app", "--allow", "a2a:*", "--json").objects
        binding = ("--endpoint", f"{self.url}/secret", "--agent", "secret")
        stored = owner.type("secrets", "set", "key", *binding, stdin=SECRET.encode())
        assert stored.code == 0, stored

    def give_grant(self, holder):
        file = str(self.directory / f"{holder.name}.txt")
        self.owner.must("grant", "make", holder.did, "--allow", "a2a:secret", "--out", file)
        holder.must("grant", "use", file)
        grants = self.owner.must("grant", "list", "--json").objects
        return next(grant["id"][:12] for grant in grants if grant["holder"] == holder.did)

    def withdraw(self):
        """Withdraw everything while the visitors are away, as they are in a thief's hands."""
        owner = self.owner
        for node in self.visitors.values():
            node.process.stop()
            self._keep(node)
        owner.must("trust", "remove", "peer")
        owner.must("grant", "remove", self.grant_id)
        owner.must("grant", "remove", self.late_grant_id)
        assert remove(owner, self.code, "device", "--yes").code == 0
        self.registrar.must("fleet", "revoke", "member")
        world.wait_until(lambda: "members-revoked" in owner.must("audit", "tail").out, "the list")
        owner.must("client", "remove", "app")
        owner.must("secrets", "revoke", "key")
        owner.must("agents", "deny", "permission", "http_fetch")
        owner.must("approvals", "remove-rule", "rule", f"GET {self.url}")
        owner.must("spend", "kill")
        owner.process.stop()
        self._keep(owner)

    def _keep(self, node):
        ignored = shutil.ignore_patterns("*.sock")
        shutil.copytree(node.home, self.directory / f"{node.name}.kept", ignore=ignored)

    def put_back(self, node):
        """Return a node's home to its state at the end of `withdraw`."""
        node.process.stop()
        shutil.rmtree(node.home, ignore_errors=True)
        shutil.copytree(self.directory / f"{node.name}.kept", node.home)

    def start(self):
        self.owner.start(listen=self.listen)

    def working(self, kinds=KINDS):
        """Try to use each of `kinds`, and return those that work."""
        return {kind for kind in kinds if self._works(kind)}

    def _works(self, kind):
        if kind in VISITORS:
            return self._links(self.visitors[kind])
        if kind == "token":
            return self._token_works()
        if kind == "payments":
            return '"ok"' in self._result(kind, "spend.charge", CHARGE)
        request = {"method": "GET", "url": f"{self.url}/{kind}"}
        return "served" in self._result(kind, "http-fetch.fetch", request)

    def _links(self, visitor):
        if (self.directory / f"{visitor.name}.kept").exists():
            self.put_back(visitor)  # an earlier attempt may have told it of its removal
            visitor.start()
        is_linked = visitor.type("peers", "ping", self.owner.did).code == 0
        visitor.process.stop()
        return is_linked

    def _token_works(self):
        # The port for clients opens only while the node has a client.
        (other,) = self.owner.must("client", "add", "other", "--allow", "a2a:*", "--json").objects
        try:
            with connect(other["mcp_url"].removesuffix("/mcp"), token=self.client["token"]) as app:
                app.call(clients.agents)
        except OperatorError:
            return False
        return True

    def _result(self, agent, function, argument):
        """Return the result of a host call, or "" if its task waits for the owner."""
        client = self.owner.process.client
        text = json.dumps([[function, json.dumps(argument)]])
        task_id = client.call(tasks.send, f"self/{agent}", text)["id"]

        def is_settled():
            is_final = client.call(tasks.get, task_id)["final"]
            why = self.owner.type("why", task_id)
            return is_final or any(word in str(why) for word in ("trust confirm", "approvals"))

        world.wait_until(is_settled, f"the end or pause of a task of {agent}")
        task = client.call(tasks.get, task_id)
        if not task["final"]:
            self.owner.must("task", "cancel", task_id)
        return task["text"] or ""


@contextmanager
def withdrawn_access(directory):
    with ExitStack() as stack:
        site = stack.enter_context(LoopbackServer(Site))
        port = stack.enter_context(reserved_port()).getsockname()[1]
        url = site.url
        access = WithdrawnAccess(directory, url, f"127.0.0.1:{port}")
        stack.enter_context(world.running(access.registrar, *access.visitors.values()))
        stack.callback(access.owner.process.stop)
        access.start()
        access.give()
        access.owner.must("backup", str(access.backup))
        access.late_grant_id = access.give_grant(access.visitors["late-grant"])
        assert access.working() == set(KINDS)
        access.withdraw()
        yield access
