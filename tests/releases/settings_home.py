"""Two homes of release 0.11.0, with everything that the next release migrates.

The server's runtime.toml has each retired key, a hand-written assistant and an added one. The
server has a consumer that has sized its batches, a counter, a database, a bucket, and an agent that
the office has deployed. It shares `prices` read-only with the office. Each agent in `PAYERS` runs
an `akshi.Assistant` that has paid the baker, and waits for approval to pay the grocer. The recorder
and test_settings_home.py both use this module.
"""

from contextlib import contextmanager

from tests import postgres
from tests.http_server import LoopbackServer, QuietHandler
from tests.releases.assistant_home import ROUTE, call, scripted_model
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "settings.tar.xz"
FACTS = "settings.json"
HOMES = ("server", "office")
READS = ("deploy_rights", "secrets_list", "trust_list", "spend_show", "schedule_list")
PRIVATE_DOCSTRING = "Not for other eyes."
# Each agent's tier, and the further arguments of its `Assistant`.
PAYERS = {
    "payer1": (1, ""),
    "payer2": (2, ""),
    "edition1": (1, ', edition="0.7", tool_history=True'),
    "edition2": (2, ', edition="0.7", tool_history=True'),
}
PAID = "Both are paid."
_PAYER = '''import akshi

def pay(payee: str) -> str:
    """Pay a shop."""
    akshi.spend.charge(akshi.Charge(100_000, "EUR", "ledger", payee))
    return "paid"

def answer(task):
    return akshi.Assistant("Pay the bills.", tools=[pay]{arguments}).run(task)
'''
_PAYER_CONFIG = """
[[agents]]
name = "{name}"
source = "{name}.py"
tier = {tier}
capabilities = {{ inference = true, spend = true }}
spend = {{ daily = "9.00EUR", per_action = "1.00EUR", rails = ["ledger"] }}
approval.spend = {{ when = "always", timeout_s = 86400 }}
"""
_ECHO = f'"""{PRIVATE_DOCSTRING}"""\n\ndef answer(task):\n    return task.text\n'
_MONITOR = """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (text)")
    akshi.database.execute_many("INSERT INTO seen VALUES (?)", [[e.text] for e in task.entries])
    return " ".join(text for [text] in akshi.database.query("SELECT text FROM seen").rows)
"""
_CONFIG = """[spend]
daily = "20.00EUR"

[dashboard]
token = "never used"
auth = true
cors_origins = ["*"]

[telemetry]
otel_endpoint = "localhost:4317"

[notify]
defaults = "0.2"

{route}base_url = "{url}"
defaults = "0.1"

# The owner wrote this one.
[[agents]]
name = "handwritten"
builtin = "assistant"
capabilities.inference = true

[[agents]]
name = "first"
source = "echo.py"
defaults = "0.1"
large_responses = false
decode_gzip_files = true
entry_fields = 7
[agents.route_profile]
profile = "eco"
cost_weight = 0.5
quality_weight = 0.5

[[agents]]
name = "second"
source = "echo.py"
defaults = "0.2"
drop_unneeded_headers = true

[[agents]]
name = "mixed"
source = "echo.py"
defaults = "0.1+0.3"
limits.workers = 3

[[agents]]
name = "monitor"
source = "monitor.py"
defaults = "0.3"
capabilities.database = true
spend.daily = "1.00EUR"

[[agents]]
name = "quoter"
source = "echo.py"
tier = 2
"""


class _EmptyBucket(QuietHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult/>")


@contextmanager
def _s3_server():
    with LoopbackServer(_EmptyBucket) as server:
        yield server.url


def _write_agents(server, model_url):
    (server.home / "echo.py").write_text(_ECHO)
    (server.home / "monitor.py").write_text(_MONITOR)
    config = _CONFIG.format(route=ROUTE, url=model_url)
    for name, (tier, arguments) in PAYERS.items():
        (server.home / f"{name}.py").write_text(_PAYER.format(arguments=arguments))
        config += _PAYER_CONFIG.format(name=name, tier=tier)
    (server.home / "runtime.toml").write_text(config)
    server.command("agents", "add", "assistant")


def _grant_services(server):
    allow = ("agents", "allow", "quoter")
    with postgres.running_postgres() as database:
        url = f"postgresql://quoter@127.0.0.1:{database.port}/shop"
        options = ("--url", url, "--url-env", "DATABASE_URL")
        server.command(*allow, "postgres:stock", *options, typed=postgres.PASSWORD)
    with _s3_server() as url:
        key = "AKIAFIXTURE\nthe-secret-key-of-a-fixture-0123\n"
        server.command(*allow, "s3://price-lists/2027/", "--url", url, "--region=eu", typed=key)


def _consume(server):
    server.command("agents", "allow", "monitor", "journal:readings")
    server.command("schedule", "add", "monitor", "--on-journal=readings", "--entries")
    append(server, "readings", "1", "2", "3")
    wait_for(lambda: server.ask("self/monitor", "Which?") == "1 2 3")
    file = server.home / "runtime.toml"
    entries = "entries = true\n"
    file.write_text(file.read_text().replace(entries, f"{entries}whole_batches = false\n"))
    server.command("reload")


def _work_with(office, server):
    append(server, "prices", "tea 3")
    invitation = server.command("invite", "--name=office", "--read-only=prices")
    office.command("join", "--name=server", typed=invitation)
    server.command("trust", "add", "office", "--allow=journal:stock")
    office.command("trust", "add", "server", "--allow=journal:stock")
    for node, amount in ((server, 5), (office, 2)):
        node.command("records", "update", "stock", "tea", "--add", f"qty={amount}")
    wait_for(lambda: quantity(server) == quantity(office) == 7 and office.texts("prices"))
    server.command("deploy", "allow", "office", "--agent=guest")
    package = office.home.parent / "guest.akshi"
    office.command("agents", "pack", "guest", "--version=1", "--out", package)
    office.command("agents", "deploy", package, "--to=server")


def quantity(node):
    record = node.post("records_get", journal="stock", record_id="tea")["record"]
    return record and record["value"]["qty"]


def _pay_the_baker(server, agent):
    lines = (call("pay", payee=f"baker-{agent}"), call("pay", payee=f"grocer-{agent}"))
    task_id = server.send(f"self/{agent}", "\n".join((*lines, f"say {PAID}")))
    server.approve(server.question(task_id, f"baker-{agent}"))
    server.question(task_id, f"grocer-{agent}")
    return task_id


def agents_of(node):
    return {
        agent["name"]: node.post("agents_show", agent=agent["name"])
        for agent in node.post("agents_list")
    }


def populate(work, commit):
    """Create `HOMES` in `work`, and return what the server reports."""
    python = installed(commit, under=work) / ".venv/bin/python"
    server, office = (Node(work / name, python) for name in HOMES)
    server.command("init")
    office.command("init")
    (office.home / "guest.py").write_text(_ECHO)
    (office.home / "runtime.toml").write_text('[[agents]]\nname = "guest"\nsource = "guest.py"\n')
    with scripted_model() as model:
        _write_agents(server, model.url)
        with server.running(*LISTEN):
            _grant_services(server)
            _consume(server)
            with office.running("--listen", "off"):
                _work_with(office, server)
            for name in ("handwritten", "assistant", "first", "second", "mixed", "quoter", "guest"):
                server.ask(f"self/{name}", "say Hello.")  # the first run approves the code
            return {
                "model_url": model.url,
                "unfinished": {name: _pay_the_baker(server, name) for name in PAYERS},
                "agents": agents_of(server),
                **{route: server.post(route) for route in READS},
            }
