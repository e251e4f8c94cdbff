"""The code in `s3_cases.py` has the same results in the jail as outside, on two S3 servers.

SeaweedFS is reached at `https://localhost`, and MinIO without TLS. Each side has a link of its own.
The exceptions are the rows of the table of differences in docs/spec/services.md.
"""

import json
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task.operations import send, wait
from testnet.slow_path import SlowPath
from tests.minio import needs_minio, running_minio
from tests.promises import world
from tests.seaweed import KEY, REGION, needs_seaweed, running_seaweed
from tests.services.s3_link import link_to, shape_of
from tests.services.s3_user import S3User

pytestmark = [pytest.mark.slow("services"), pytest.mark.timeout(900)]
REQUIREMENTS = "boto3\npandas\npolars\npyarrow\ns3fs>=2025\n"
OUTSIDE = "import agent, sys, types; print(agent.answer(types.SimpleNamespace(text=sys.argv[1])))"
FAST_MBIT_PER_S = 400
SLOW_MBIT_PER_S = 8
SERVERS = [
    pytest.param(running_seaweed, marks=needs_seaweed, id="seaweedfs"),
    pytest.param(running_minio, marks=needs_minio, id="minio"),
]


@dataclass
class Sides:
    user: S3User
    links: tuple[SlowPath, SlowPath]  # of the jail, and of the outside
    environment: dict[str, str]

    def inside(self, case, *arguments):
        """Run a case as the agent, and approve whatever it asks."""
        node = self.user.node
        owner = node.process.client
        task = owner.call(send, "self/quoter", json.dumps([case, f"2027/in/{case}/", *arguments]))
        while task["state"] not in ("TASK_STATE_COMPLETED", "TASK_STATE_FAILED"):
            for request in owner.call(approvals.list_):
                node.must("approvals", "approve", request["id"], "--yes")
            task = owner.call(wait, task["id"], wait_s=1)
        assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
        return json.loads(owner.text_of(task))

    def outside(self, case, *arguments):
        project = self.user.project
        (python,) = project.parent.glob(".node-environments/libraries/*/bin/python")
        command = [python, "-B", "-c", OUTSIDE, json.dumps([case, f"2027/out/{case}/", *arguments])]
        return json.loads(subprocess.check_output(command, cwd=project, env=self.environment))

    def both(self, case, mbit_per_s=FAST_MBIT_PER_S):
        for link in self.links:
            link.shape = shape_of(mbit_per_s)
            link.carried_bytes = 0
        with ThreadPoolExecutor(1) as pool:
            outside = pool.submit(self.outside, case)
            return self.inside(case), outside.result()


@pytest.fixture(scope="module", params=SERVERS)
def sides(request):
    with (
        request.param() as server,
        link_to(server.tls_url or server.url, FAST_MBIT_PER_S) as (jail_link, jail_url),
        link_to(server.tls_url or server.url, FAST_MBIT_PER_S) as (outside_link, outside_url),
        world.directory() as folder,
        pytest.MonkeyPatch.context() as patch,
    ):
        server.put("prices")
        server.put("prices/2027/key", KEY.secret.encode())
        usual = Path(ssl.get_default_verify_paths().cafile).read_bytes()
        (folder / "ca.pem").write_bytes(usual + b"\n" + server.ca_file.read_bytes())
        patch.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
        environment = {
            "HOME": str(folder),
            "AWS_ACCESS_KEY_ID": KEY.id,
            "AWS_SECRET_ACCESS_KEY": KEY.secret,
            "AWS_REGION": REGION,
            "AWS_DEFAULT_REGION": REGION,
            **dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"), outside_url),
            "AWS_EC2_METADATA_DISABLED": "true",
            **dict.fromkeys(("SSL_CERT_FILE", "AWS_CA_BUNDLE"), str(folder / "ca.pem")),
        }
        node = world.node(folder, "node", process=world.NodeProcess)
        with world.running(node):
            user = S3User.create(node, folder, REQUIREMENTS, "s3_cases.py")
            allowed = user.allow("s3://prices/2027/", jail_url, "--write")
            assert allowed.code == 0, allowed
            yield Sides(user, (jail_link, outside_link), environment)


@pytest.mark.parametrize(
    "case", ["partitions", "large_csv", "remove", "remove_many", "pyarrow_remove", "headers"]
)
def test_case_works_as_outside(sides, case):
    inside, outside = sides.both(case)
    assert inside == {"result": outside["result"]}


@pytest.mark.parametrize("case", ["expected_owner", "kms_key"])
def test_server_decides_as_outside(sides, case):
    inside, outside = sides.both(case)
    assert inside == outside


def test_bucket_may_be_in_the_host_name(sides):
    # Neither server has a DNS name for its buckets, so the outside uses the path.
    assert sides.inside("bucket_in_host", "virtual") == sides.outside("bucket_in_host", "path")


@pytest.mark.parametrize("case", ["polars_read", "boto3_upload", "s3fs_upload", "pyarrow_upload"])
def test_transfer_works_on_a_slow_link_and_is_not_repeated(sides, case):
    inside, outside = sides.both(case, SLOW_MBIT_PER_S)
    assert inside == {"result": outside["result"]}
    jail_link, outside_link = sides.links
    assert jail_link.carried_bytes < 1.05 * outside_link.carried_bytes


REFUSALS = {
    "Copies an object, or uses another operation that the node does not sign": "copy",
    "Names a `VersionId`": "versions",
    "Sets an ACL other than `bucket-owner-full-control`": "other_acl",
    "Uses a key that could leave its folder, such as `%2e%2e/a`": "dots_in_key",
    "Uploads with a `ContentEncoding` other than gzip or deflate": "other_encoding",
    "Uses a presigned URL that it has made": "presigned",
    "Reads an object that contains one of the node's secrets": "stored_secret",
}


@pytest.mark.parametrize("case", REFUSALS.values())
def test_documented_difference_is_a_refusal(sides, case):
    inside, outside = sides.both(case)
    assert "result" in outside
    assert inside["error"] in ("AccessDenied", "InvalidRequest", 403)


def test_specification_lists_exactly_these_differences():
    page = (Path(__file__).parents[2] / "docs/spec/services.md").read_text()
    section = page.partition("## S3: differences from a direct connection\n")[2].partition("\n#")[0]
    rows = [line.split(" | ")[0][2:] for line in section.splitlines() if line.startswith("|")]
    assert rows[2:] == list(REFUSALS)
