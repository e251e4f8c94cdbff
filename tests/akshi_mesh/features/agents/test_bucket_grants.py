"""`agents allow` and `agents deny` for a bucket, on a stopped node, with a mock S3 server."""

from unittest.mock import Mock

import pytest

from akshi_mesh.commands.node.label_checks import label_findings
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes.buckets import BucketTerms, grant_for
from akshi_mesh.features.agents.changes.preview import settings_of
from akshi_mesh.features.deploy.ceiling import DeployCeiling
from identity.trust import Capability
from tests.akshi_mesh.config.reading import read
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

AGENT = '[[agents]]\nname = "quoter"\nsource = "quoter.py"\ntier = 2\n'
BUCKET = (
    '[[agents.s3]]\npath = "s3://prices/2027/"\nurl = "https://s3.example"\n'
    'region = "eu-north-1"\nsecret = "key"\n'
)
SECRET = "q3Zt8Lw0Vh5rKx7Nc2Jd9Bf4Ym6Gs1Pa"
KEY = f"AKIATEST\n{SECRET}\n".encode()


class Lists(QuietHandler):
    def do_GET(self):
        status, body = self.server.answer
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def server():
    with LoopbackServer(Lists) as server:
        server.answer = (200, b"<ListBucketResult/>")
        server.options = ("--url", server.url, "--region", "eu")
        yield server


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr("akshi_mesh.features.secrets.known.system_keyring", lambda: None)
    return world.node(tmp_path, "node", AGENT + "[agents.labels]\n")


def grants_of(node):
    (agent,) = read((node.home / "runtime.toml").read_text()).agents
    return [(grant.path, grant.write, grant.secret) for grant in agent.s3]


def test_prefixes_are_added_narrowed_and_removed_with_their_keys(node, server):
    def allow(path, *options):
        done = node.type("agents", "allow", "quoter", path, *options, stdin=KEY)
        assert done.code == 0, done
        return done

    assert "--allow 'PUT s3://prices'" in allow("s3://prices/a/", *server.options, "--write").err
    allow("s3://prices")
    allow("s3://prices/a/")
    assert grants_of(node) == [
        ("s3://prices/", False, "quoter.s3.prices-2"),
        ("s3://prices/a/", True, "quoter.s3.prices"),
    ]
    assert "also allows" in node.type("agents", "deny", "quoter", "s3://prices/a/").err
    assert "deny s3://" in node.type("agents", "deny", "quoter", "http_fetch").err
    assert (
        "ACCESS_KEY_ID:" in node.type("secrets", "rotate", "quoter.s3.prices", stdin=b"a" * 20).err
    )
    node.must("agents", "deny", "quoter", "s3://prices/a/", "--write")
    node.must("agents", "deny", "quoter", "s3://prices")
    assert grants_of(node) == [("s3://prices/a/", False, "quoter.s3.prices")]
    assert [row["name"] for row in node.must("secrets", "list", "--json").objects] == [
        "quoter.s3.prices"
    ]
    node.must("agents", "deny", "quoter", "s3://prices/a/")
    assert "has no S3 prefix" in node.type("agents", "deny", "quoter", "s3://prices/a/").err


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ((403, b"<Error><Code>SignatureDoesNotMatch</Code></Error>"), "secret access key"),
        ((200, b"<html>"), "not as S3 does"),
    ],
)
def test_failed_trial_saves_nothing(node, server, answer, expected):
    server.answer = answer
    done = node.type("agents", "allow", "quoter", "s3://prices/", *server.options, stdin=KEY)
    assert (expected in done.err, SECRET in done.err, grants_of(node)) == (True, False, [])
    assert node.must("secrets", "list", "--json").objects == []


@pytest.mark.parametrize(
    ("config", "terms", "expected"),
    [
        (AGENT, ("s3://prices/", None, None), "needs its server and region"),
        (AGENT, ("s3://prices/2027", "https://s3.example", "eu"), "as in s3://prices/2027/"),
        (AGENT, ("s3://prices/", "https://s3.example/prices", "eu"), "--url: expected only"),
        (AGENT, ("s3://prices/", "https://id:hunter2@s3.example", "eu"), "--url: "),
        (AGENT + BUCKET, ("s3://orders/", "https://s4.example", None), "same URL and region"),
        (
            '[[agents]]\nname = "a"\nurl = "https://a.example"\n',
            ("s3://prices/", "https://s3.example", "eu"),
            "cannot have a bucket",
        ),
    ],
)
def test_mistake_in_the_options_is_named(config, terms, expected):
    with pytest.raises(UsageError, match=expected) as refused:
        grant_for(read(config).agents[0], BucketTerms(*terms, write=False))
    assert "hunter2" not in str(refused.value)


def test_bucket_brings_http_fetch_and_declares_its_key():
    config = read(AGENT + BUCKET)
    assert config.agents[0].capabilities == {Capability.HTTP_FETCH}
    assert [source.binding.agent for source in config.secrets] == ["quoter"]
    assert "labels of quoter" in str(list(label_findings(config.agents, [])))


@pytest.mark.parametrize(
    ("cap", "is_covered"),
    [("http_fetch", True), ("http_fetch:s3.example/prices", True), ("http_fetch:a.example", False)],
)
def test_deploy_rule_must_cover_the_bucket(cap, is_covered):
    has = settings_of(Mock(written=lambda _: {}), read(AGENT + BUCKET).agents[0])
    rule = DeployCeiling(b"k", "", frozenset({"*"}), frozenset({cap}))
    assert all(map(rule.covers, has.rights)) is is_covered


@pytest.mark.parametrize(
    ("capabilities", "count"), [("", 0), ("http_fetch = false", 0), ("http_fetch = true", 1)]
)
def test_bucket_does_not_open_the_endpoints_of_an_agent_without_http_fetch(capabilities, count):
    endpoints = '[agents.endpoints]\nallowed = ["api.example"]\n'
    (agent,) = read(f"{AGENT}[agents.capabilities]\n{capabilities}\n{endpoints}{BUCKET}").agents
    assert len(agent.endpoints) == count


def test_label_rules_go_with_the_last_prefix_of_their_bucket(tmp_path, monkeypatch):
    monkeypatch.setattr("akshi_mesh.features.secrets.known.system_keyring", lambda: None)
    rules = 'public = ["s3://prices"]\nallow = ["PUT s3://prices", "PUT s3://orders"]\n'
    second = BUCKET.replace("2027", "2028").replace('"key"', '"other"')
    node = world.node(tmp_path, "node", f"{AGENT}[agents.labels]\n{rules}{BUCKET}{second}")

    def rules_after_denying(path):
        node.must("agents", "deny", "quoter", path)
        (agent,) = read((node.home / "runtime.toml").read_text()).agents
        return [*agent.labels.public, *agent.labels.allow]

    assert len(rules_after_denying("s3://prices/2027/")) == 3
    assert rules_after_denying("s3://prices/2028/") == ["PUT s3://orders"]


def test_turning_labels_on_suggests_the_rule_for_reading_a_bucket(tmp_path):
    node = world.node(tmp_path, "node", AGENT + BUCKET)
    hint = "agents labels quoter --allow 'GET s3://prices'"
    assert hint in node.must("agents", "labels", "quoter", "--on").err
    node.must("agents", "labels", "quoter", "--allow", "GET s3://prices")
    assert hint not in node.must("agents", "labels", "quoter", "--on").err
