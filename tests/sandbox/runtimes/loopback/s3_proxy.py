"""A native agent's proxy with one S3 prefix, and a client that sends requests as boto3 does."""

import base64
import http.client
from contextlib import asynccontextmanager, closing

import trio

from identity.trust import Capability
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.secrets import Injection
from tests.akshi_mesh.http.world import OneSecret
from tests.sandbox.runtimes.loopback.web_proxy import proxy_to

SECRET = "wJalrXUtnFEMI0K7MDENG0bPxRfiCY"
ASKS = {"approval": {Capability.HTTP_FETCH: ApprovalRule("always")}}
BOTO = {
    "Authorization": "AWS4-HMAC-SHA256 Credential=placeholder",
    "X-Amz-Date": "20000101T000000Z",
    "X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD",
    "amz-sdk-invocation-id": "1",
    "User-Agent": "Boto3/1",
}
CHUNKED = BOTO | {
    "Content-Encoding": "aws-chunked",
    "X-Amz-Trailer": "x-amz-checksum-crc32",
    "x-amz-sdk-checksum-algorithm": "CRC32",
}


class StoredKey(OneSecret):
    def __init__(self, grant):
        super().__init__(SECRET, grant.key_url.origin)
        self.pair = f"AKIATEST:{SECRET}"
        self.place = grant.key_url

    def injections(self, agent, url, method, **_):
        value = base64.b64encode(self.pair.encode()).decode()
        return (Injection("key", "Authorization", value),) if url == self.place and value else ()


@asynccontextmanager
async def bucket_at(server, *, write=True, pair=None, **settings):
    grant = BucketGrant("s3://prices/2027/", server.url, "eu-north-1", "key", write)
    secrets = StoredKey(grant)
    secrets.pair = secrets.pair if pair is None else pair
    async with proxy_to(server, "a.example", secrets=secrets, s3=(grant,), **settings) as proxy:
        yield proxy


async def ask(proxy, line, body=None, headers=BOTO):
    def send():
        with closing(http.client.HTTPConnection("127.0.0.1", proxy.port, timeout=120)) as client:
            client.request(*line.split(" "), body, headers)
            response = client.getresponse()
            response.body = response.read()
            return response

    return await trio.to_thread.run_sync(send)


def in_chunks(*chunks):
    body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
    return body + b"0\r\nx-amz-checksum-crc32:NhCmhg==\r\n\r\n"
