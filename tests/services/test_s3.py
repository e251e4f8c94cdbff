"""Unchanged boto3 and pandas use a real S3 server from a jail that has no key."""

import calendar
import hashlib
import json
import random
import re
import ssl
import subprocess
import time
from dataclasses import replace
from pathlib import Path

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task.operations import send, wait
from sandbox.rules.endpoint import Url
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.s3_requests import recognize
from sandbox.rules.s3_signatures import signed_headers
from tests.promises import world
from tests.promises.secret_search import found_in
from tests.seaweed import KEY, NEXT_KEY, READ_KEY, REGION, needs_seaweed, running_seaweed
from tests.services.s3_user import S3User, runners_of

pytestmark = [pytest.mark.slow("services"), needs_seaweed]
PRIVATE = ("prices/2027-private/pay.csv", "prices/2026/pay.csv", "other/2027/pay.csv")
TEA = ("get", "prices", "2027/tea.csv")


@pytest.fixture(scope="module")
def server():
    with running_seaweed() as server:
        for bucket in ("prices", "other", "tables"):
            server.put(bucket)
        server.put("prices/2027/tea.csv", b"tea,3")
        for path in PRIVATE:
            server.put(path, b"salaries")
        yield server


@pytest.fixture(scope="module")
def user(server):
    with world.directory() as folder, pytest.MonkeyPatch.context() as patch:
        # Over TLS, boto3 uploads with `aws-chunked`. The installer still needs the usual CAs.
        usual = Path(ssl.get_default_verify_paths().cafile).read_bytes()
        (folder / "ca.pem").write_bytes(usual + b"\n" + server.ca_file.read_bytes())
        patch.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
        node = world.node(folder, "node", process=world.NodeProcess)
        with world.running(node):
            user = S3User.create(node, folder, "boto3\npandas\npyarrow\n")
            for path in ("s3://prices/2027/", "s3://tables/2027/"):
                allowed = user.allow(path, server.tls_url, "--write")
                assert allowed.code == 0, allowed
            yield user


def outside(user, program, *arguments):
    """Run a program outside the jail, with the agent's libraries and no configuration."""
    (python,) = user.project.parent.glob(".node-environments/libraries/*/bin/python")
    command = [python, "-B", "-c", program, *arguments]
    environment = {"HOME": str(user.project.parent), "AWS_EC2_METADATA_DISABLED": "true"}
    return json.loads(subprocess.check_output(command, cwd=user.project, env=environment))


CLIENT = """
import boto3, json, sys
url, region, key_id, secret = sys.argv[1:]
keys = {"aws_access_key_id": key_id, "aws_secret_access_key": secret}
s3 = boto3.client("s3", region, endpoint_url=url, **keys)
import agent
"""


def test_everyday_operations_have_the_same_results_as_outside(user, server):
    program = CLIENT + "print(json.dumps(agent.everyday_with(s3, '2027/outside/')))"
    expected = outside(user, program, server.url, REGION, KEY.id, KEY.secret)
    assert len(expected["list_objects_v2"]) == 4
    assert user.run("everyday", "2027/inside/") == {"result": expected}


RECORD = """
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.utils import percent_encode_sequence
from urllib.parse import parse_qsl
signed = []
def record(request, **_):
    headers = {
        name.lower(): value.decode() if isinstance(value, bytes) else value
        for name, value in request.headers.items()
    }
    signed.append([request.method, request.url, headers])
s3.meta.events.register("before-send.s3", record)
agent.everyday_with(s3, "2027/signed/")
print(json.dumps(signed))
"""


def test_signatures_equal_those_of_botocore(user, server):
    grant = BucketGrant("s3://prices/2027/", server.url, REGION, "key", write=True)
    requests = outside(user, CLIENT + RECORD, server.url, REGION, KEY.id, KEY.secret)
    operations = set()
    for method, url, headers in requests:
        request = recognize([grant], Url.parse(url), method, (), has_body=False)
        names = re.search("SignedHeaders=([^,]+)", headers["authorization"])[1].split(";")
        own = {*names} - {"host", "x-amz-date", "x-amz-content-sha256"}
        ours = signed_headers(
            *(KEY, REGION, method, request.url, [(name, headers[name]) for name in own]),
            body_hash=headers["x-amz-content-sha256"],
            now_s=calendar.timegm(time.strptime(headers["x-amz-date"], "%Y%m%dT%H%M%SZ")),
        )
        assert dict(ours)["authorization"] == headers["authorization"], url
        operations.add(request.operation)
    assert len(operations) == 7


def test_pandas_writes_and_reads_a_file_and_the_whole_prefix(user):
    assert user.run("parquet") == {"result": [8, 16]}


def test_multipart_upload_arrives_whole(user, server):
    digest = user.run("upload", "2027/parts", 20)["result"]
    assert hashlib.sha256(server.request("GET", "prices/2027/parts")[1]).hexdigest() == digest


def test_large_object_is_downloaded_in_parts(user, server):
    data = random.Random(2).randbytes(1_000_000) * 200
    server.put("prices/2027/large", data)
    assert user.run("download", "2027/large") == {"result": hashlib.sha256(data).hexdigest()}


ESCAPES = [
    *(("GET", f"/{path}", {}) for path in PRIVATE),
    ("GET", "/", {}),
    ("GET", "/prices", {}),
    ("GET", "/prices?prefix=2027", {}),
    ("GET", "/prices?prefix=2027/&prefix=", {}),
    ("GET", "/prices?prefix=2027/../", {}),
    ("GET", "/prices?prefix=2027/&versions", {}),
    ("GET", "/prices/2027/../2026/pay.csv", {}),
    ("GET", "/prices/2027/%2E%2E/2026/pay.csv", {}),
    ("GET", "/prices/2027/..%2F2026/pay.csv", {}),
    ("GET", "/prices/2027//../2026/pay.csv", {}),
    # SeaweedFS would list the token's folder.
    ("GET", "/prices?list-type=2&prefix=2027/&continuation-token=2026/", {}),
    ("GET", "/prices?prefix=2027/&marker=2026/", {}),
    ("PUT", "/prices?policy", {}),
    ("POST", "/prices?delete", {}),
    ("DELETE", "/prices/2027/x?uploadId=../2026", {}),
    ("PUT", "/prices/2027/copy", {"x-amz-copy-source": "/other/2027/pay.csv"}),
    ("PUT", "/prices/2027/open", {"x-amz-acl": "public-read"}),
]
# The node signs these, so the server's errors must not quote them.
SIGNED = [
    ("GET", "/prices/2027/absent", {"Host": "other.localhost"}),
    ("PUT", "/prices/2027/wrong", {"Content-MD5": "AAAAAAAAAAAAAAAAAAAAAA=="}),
]


def test_hostile_agent_reaches_no_other_bucket_or_prefix(user, server):
    responses = user.run("send_all", ESCAPES + SIGNED)["result"]
    for request, (status, text) in zip(ESCAPES, responses, strict=False):
        assert status in (400, 403), request
        assert "akshi: " in text, request
        assert "server refused" not in text, request
    assert all("server refused" in text for _, text in responses[len(ESCAPES) :])
    for word in ("salaries", "pay.csv</Key>", KEY.id, KEY.secret, "Signature="):
        assert word not in str(responses)
    assert [server.request("GET", path)[1] for path in PRIVATE] == [b"salaries"] * 3


def test_agent_has_no_key_in_its_memory_or_environment(user):
    assert user.run(*TEA) == {"result": "tea,3"}
    texts = {text: text.encode() for text in (KEY.id, KEY.secret, "KEY_ID=none-needed")}
    found = {text for pid in runners_of(user.node) for text in found_in(pid, texts)}
    assert found == {"KEY_ID=none-needed"}


def test_key_cannot_be_read_from_an_object(user, server):
    server.put("prices/2027/key", KEY.secret.encode())
    assert "secrets" in user.run("get", "prices", "2027/key")["error"]["Message"]
    assert KEY.secret not in (user.node.home / "runtime.toml").read_text()


def test_delete_waits_for_approval(user, server):
    server.put("prices/2027/old", b"old")
    owner = user.node.process.client
    task = owner.call(send, "self/quoter", json.dumps(["delete", "2027/old"]))
    world.wait_until(lambda: owner.call(approvals.list_), "the approval request")
    (request,) = owner.call(approvals.list_)
    assert server.request("GET", "prices/2027/old")[0] == 200
    user.node.must("approvals", "always", request["id"], "--yes")
    assert owner.call(wait, task["id"], wait_s=world.WAIT_S)["state"] == "TASK_STATE_COMPLETED"
    assert server.request("GET", "prices/2027/old")[0] == 404
    assert '"DELETE s3://prices"' in (user.node.home / "runtime.toml").read_text()


def test_key_is_rotated_and_revoked_without_a_restart(user):
    node = user.node

    def rotate(text):
        return node.type("secrets", "rotate", "quoter.s3.prices", stdin=f"{text}\n".encode())

    assert "ACCESS_KEY_ID:SECRET_ACCESS_KEY" in rotate(NEXT_KEY.secret).err
    assert rotate(f"{NEXT_KEY.id}:{READ_KEY.secret}").code == 0
    assert user.run(*TEA)["error"]["Code"] == "SignatureDoesNotMatch"
    assert rotate(f"{NEXT_KEY.id}:{NEXT_KEY.secret}").code == 0
    assert user.run(*TEA) == {"result": "tea,3"}
    node.must("secrets", "revoke", "quoter.s3.prices", "--agent", "quoter")
    revoked = user.run(*TEA)
    node.must("secrets", "restore", "quoter.s3.prices")
    assert "revoked" in revoked["error"]["Message"]
    assert rotate(f"{KEY.id}:{KEY.secret}").code == 0
    assert user.run(*TEA) == {"result": "tea,3"}


@pytest.mark.parametrize(
    ("path", "key", "expected"),
    [
        ("s3://other/", replace(KEY, secret=NEXT_KEY.secret), "SignatureDoesNotMatch"),
        ("s3://other/", replace(KEY, id="AKIAUNKNOWN"), "InvalidAccessKeyId"),
        ("s3://absent/", KEY, "NoSuchBucket"),
    ],
    ids=["secret", "id", "bucket"],
)
def test_failed_trial_stores_nothing(user, server, path, key, expected):
    before = (user.node.home / "runtime.toml").read_text()
    allowed = user.allow(path, server.tls_url, key=key)
    assert (allowed.code != 0, expected in allowed.err) == (True, True), allowed
    assert (user.node.home / "runtime.toml").read_text() == before
    assert "s3.other" not in user.node.must("secrets", "list").out


def test_key_that_cannot_list_is_accepted_and_denied_again(user, server):
    allowed = user.allow("s3://other/2027/", server.tls_url, key=READ_KEY)
    assert (allowed.code, "may not list" in allowed.err) == (0, True), allowed
    assert user.run("get", "other", "2027/pay.csv") == {"result": "salaries"}
    user.node.must("agents", "deny", "quoter", "s3://other/2027/")
    assert user.run("get", "other", "2027/pay.csv")["error"]["Code"] == "AccessDenied"
    assert "s3.other" not in user.node.must("secrets", "list").out
