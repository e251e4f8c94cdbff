"""Advisory commands: end-to-end drills, and refreshes that fail without complete data."""

import base64
import json
import shutil
import socket
import subprocess
import sys
from datetime import timedelta

import pytest
import structlog

from akshi_mesh.http import client
from akshi_mesh.http.proxy import use_proxy
from akshi_mesh.process import advisories
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from sandbox.advisories import status
from sandbox.advisories.engine import buildable_engine
from sandbox.runtimes.scan import scan
from tests.http_server import LoopbackServer, QuietHandler
from tests.sandbox.advisories.records import record

pytestmark = pytest.mark.slow("processes")

FIXED = record("TEST-0002", events=[{"introduced": "0"}, {"fixed": "1.0.0"}])


class Osv(QuietHandler):
    """A mock OSV server that returns `pages`. As a proxy, it also serves the tunneled request."""

    def do_POST(self):
        query = self.read_json()
        self.server.queries.append(query)
        code, page = self.server.pages[int(query.get("page_token", 0))]
        body = page if isinstance(page, bytes) else json.dumps(page).encode()
        self.send_body(code, body)
        self.close_connection = True

    def do_CONNECT(self):
        self.server.tunnels.append((self.path, self.headers["proxy-authorization"]))
        self.send_response(200)
        self.end_headers()
        self.close_connection = False


@pytest.fixture(autouse=True)
def only_loopback(monkeypatch):
    addresses_of = client.addresses_of

    async def guarded(host, **options):
        assert host == "127.0.0.1"
        return await addresses_of(host, **options)

    monkeypatch.setattr(client, "addresses_of", guarded)


@pytest.fixture(autouse=True)
def patched_engine(monkeypatch):
    """Report an engine that no shipped advisory affects."""
    for module in ("akshi_mesh.process.advisories", "sandbox.runtimes.scan"):
        monkeypatch.setattr(f"{module}.installed_engine", buildable_engine)


@pytest.fixture
def osv():
    with LoopbackServer(Osv) as server:
        server.queries, server.tunnels = [], []
        server.origin = server.url
        server.url = f"{server.origin}/v1/query"
        logging = structlog.get_config()
        yield server
        structlog.configure(**logging)
        use_proxy(None)


@pytest.fixture
def home(tmp_path):
    return tmp_path / "home"


@pytest.fixture
def run(home, capsys):
    def run(*words):
        code = main([*map(str, words), "--home", str(home)])
        captured = capsys.readouterr()
        return code, captured.out + captured.err

    assert run("init")[0] == 0
    return run


@pytest.fixture
def saved(tmp_path):
    def saved(value, encoding="utf-8"):
        path = tmp_path / "osv.json"
        path.write_text(json.dumps(value), encoding=encoding)
        return path

    return saved


def bad_in_doctor(run):
    _, text = run("doctor", "--json")
    findings = json.loads(text.splitlines()[0])["findings"]
    return [
        finding["what"]
        for finding in findings
        if not finding["ok"] and "advisor" in finding["what"]
    ]


def add_agent(home):
    (home / "clerk.py").write_text("def answer(task): ...")
    with (home / "runtime.toml").open("a") as file:
        file.write('\n[[agents]]\nname = "clerk"\nsource = "clerk.py"\n')


def test_critical_advisory_fails_check_and_doctor_until_dismissed(run, osv, home):
    assert (run("advisories", "check")[0], bad_in_doctor(run)) == (0, [])
    osv.pages = [(200, {"vulns": [FIXED], "next_page_token": "1"}), (200, {"vulns": [record()]})]
    code, text = run("advisories", "refresh", "--url", osv.url)
    assert (code, "2 read, 2 of them new" in text) == (5, True)
    assert osv.queries[0] == {"package": {"ecosystem": "crates.io", "name": "wasmtime"}}
    code, text = run("advisories", "check")
    assert (code, "TEST-0001" in text, "not assessed yet" in text) == (5, True, True)
    assert not [line for line in text.splitlines() if line.startswith("ok")]
    assert bad_in_doctor(run) == [], "no agent runs in the engine"
    add_agent(home)
    assert (run("doctor")[0], bad_in_doctor(run)) == (5, ["advisories"])
    assert scan(home / "advisories.json").facts()["advisories"] == "TEST-0001"

    assert run("advisories", "dismiss", "TEST-0001", "it needs Winch")[0] == 0
    assert run("advisories", "refresh", "--url", osv.url)[0] == 0
    assert bad_in_doctor(run) == []
    assert "(it needs Winch)" in run("advisories", "list")[1]


def test_shipped_advisory_fails_check_until_dismissed(run, saved, tmp_path, monkeypatch, home):
    monkeypatch.setattr(status, "SHIPPED", shutil.copy(status.SHIPPED, tmp_path / "shipped.json"))
    shutil.rmtree(home)
    assert run("advisories", "refresh", "--shipped", saved(record()))[0] == 5
    assert run("advisories", "check", "--shipped")[0] == 5
    assert "1 affecting this node" in run("doctor")[1]
    assert run("advisories", "dismiss", "--shipped", "TEST-0001", "it needs Winch")[0] == 0
    assert run("advisories", "check", "--shipped")[0] == 0


@pytest.mark.parametrize(
    ("pages", "why"),
    [
        ([(200, {})], "no advisories for"),
        ([(200, {"vulns": [record(package="wasmi")]})], "no advisories for"),
        ([(200, b"<html>Sign in</html>")], "not JSON"),
        ([(200, {"vulns": [FIXED, {"id": "A"}]})], "A has no valid"),
        ([(302, {"vulns": [FIXED]})], "status 302"),
        ([(200, {"vulns": [FIXED], "next_page_token": "1"}), (503, {})], "status 503"),
        ([(200, {"vulns": [FIXED], "next_page_token": "0"})], "did not finish"),
    ],
)
def test_refresh_with_incomplete_data_fails_and_stores_nothing(run, osv, home, pages, why):
    osv.pages = pages
    code, text = run("advisories", "refresh", "--url", osv.url)
    assert (code, why in text) == (4, True), text
    assert not (home / "advisories.json").exists()


@pytest.mark.usefixtures("osv")
def test_refresh_fails_when_server_is_unreachable(run):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/"
        code, text = run("advisories", "refresh", "--url", url)
    assert (code, "advisories refresh FILE" in text) == (4, True)


def test_refresh_uses_configured_proxy_and_password(run, osv, home):
    proxy = f'[proxy]\nurl = "{osv.origin}"\nsecret = "proxy"\n'
    (home / "runtime.toml").write_text(proxy)
    argv = [sys.executable, "-m", "akshi_mesh", "secrets", "set", "proxy", "--home", home]
    subprocess.run(argv, input=b"me:a-long-password-for-a-test", check=True)
    osv.pages = [(200, {"vulns": [FIXED]})]
    code, text = run("advisories", "refresh", "--url", "http://osv.invalid/v1/query")
    assert code == 0, text
    login = base64.b64encode(b"me:a-long-password-for-a-test").decode()
    assert osv.tunnels == [("osv.invalid:80", f"Basic {login}")]
    with Home(home).lock():
        code, text = run("advisories", "refresh", "--url", "http://osv.invalid/v1/query")
    assert (code, "while the node runs" in text) == (3, True), text


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_refresh_ignores_assessments_in_imported_file(run, saved, encoding):
    claims = {"vulns": [record()], "assessments": {"TEST-0001": {"reaches": False, "why": "no"}}}
    assert run("advisories", "refresh", saved(claims, encoding))[0] == 5


@pytest.mark.parametrize("value", [{}, [], "text", {"vulns": [FIXED], "next_page_token": "1"}])
def test_refresh_rejects_file_with_incomplete_data(run, saved, home, value):
    assert run("advisories", "refresh", saved(value))[0] == 2
    assert not (home / "advisories.json").exists()


def test_check_reports_stale_list_until_it_is_fetched_again(run, osv, saved, monkeypatch):
    later = status.read_catalog().as_of + timedelta(days=90)
    monkeypatch.setattr(advisories, "today", lambda: later)
    code, text = run("advisories", "check")
    assert (code, "90 days old" in text) == (0, True)
    assert run("advisories", "check", "--max-age-days", 7)[0] == 5
    assert "days old" in run("advisories", "refresh", saved(FIXED))[1]
    osv.pages = [(200, {"vulns": [FIXED]})]
    assert "days old" not in run("advisories", "refresh", "--url", osv.url)[1]
    assert run("advisories", "check", "--max-age-days", 7)[0] == 0


def test_corrupt_list_fails_check_without_crashing_scan(run, home):
    (home / "advisories.json").write_text("{")
    assert (run("advisories", "check")[0], bad_in_doctor(run)) == (5, ["advisories"])
    assert scan(home / "advisories.json").advisories_as_of == ""


def test_dismiss_rejects_unknown_id_blank_reason_and_assessed_advisory(run):
    assert run("advisories", "dismiss", "TEST-0009", "why")[0] == 2
    assert run("advisories", "dismiss", "RUSTSEC-2026-0566", " ")[0] == 2
    assert run("advisories", "dismiss", "GHSA-2fwf-9c8x-wc25", "why")[0] == 3
