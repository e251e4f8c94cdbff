"""A program that sends one client's requests, and prints what it observed as JSON.

Its input is the client's name and the server's URL. It contacts no other host.
"""

import asyncio
import gzip
import hashlib
import json
import os
import sys
import tempfile
import urllib.request
from pathlib import Path

TIMEOUT_S = 120
JSON = {"Content-Type": "application/json"}
# The arguments of `send` for each probe of the general clients.
REQUESTS = {
    "get": ("GET", "/echo"),
    "query": ("GET", "/echo/a%20b?q=%C3%A4&q=2&empty="),
    "head": ("HEAD", "/file"),
    "options": ("OPTIONS", "/echo"),
    "post": ("POST", "/echo", JSON, b'{"tea": 2}'),
    "empty_post": ("POST", "/echo", JSON, b""),
    "put": ("PUT", "/echo", JSON, bytes(range(256))),
    "patch": ("PATCH", "/echo", JSON, b"[]"),
    "large_upload": ("PUT", "/echo", JSON, bytes(3 << 20)),
    "gzip_upload": (
        "POST",
        "/echo",
        JSON | {"Content-Encoding": "gzip"},
        gzip.compress(b"1", mtime=0),
    ),
    "binary": ("GET", "/file"),
    "large_download": ("GET", "/zeros/5"),
    "range": ("GET", "/file", {"Range": "bytes=2-5"}),
    "not_modified": ("GET", "/file", {"If-None-Match": '"v1"'}),
    "no_content": ("GET", "/status/204"),
    "not_found": ("GET", "/status/404"),
    "server_error": ("GET", "/status/500"),
    "redirect": ("GET", "/redirect/302"),
    "redirected_post": ("POST", "/redirect/307", JSON, b"[1]"),
    "authorization": ("GET", "/echo", {"Authorization": "Bearer mine"}),
    "cookie": ("GET", "/echo", {"Cookie": "session=1"}),
    "set_cookie": ("GET", "/login"),
    "routing_header": ("GET", "/echo", {"X-Forwarded-For": "192.0.2.1"}),
    "underscore_header": ("GET", "/echo", {"X_Team": "red"}),
    "unknown_header": ("GET", "/echo", {"X-Team": "red"}),
    "delete": ("DELETE", "/echo"),
    "other_method": ("PROPFIND", "/echo"),
    "get_with_body": ("GET", "/echo", JSON, b"{}"),
    "gzip_download": ("GET", "/gzip"),
    "repeated_header": ("GET", "/links"),
    "reason": ("GET", "/reason"),
    "too_large": ("GET", "/zeros/33"),
    "cut": ("GET", "/cut"),
    "slow": ("GET", "/slow", {}, None, 5),
}
SHOWN_HEADERS = ("content-type", "content-range", "content-encoding", "etag", "set-cookie", "link")


def observed(method, status, reason, values_of, body):
    """Describe a response. `values_of` returns the list of a header's values."""
    names = (*SHOWN_HEADERS, *(["content-length"] if method == "HEAD" else []))
    return {
        "status": status,
        "reason": reason if status == 299 else "",  # only one probe compares it
        "headers": {name: values_of(name) for name in names if values_of(name)},
        "body": body.decode("latin-1") if len(body) < 2_000 else hashlib.sha256(body).hexdigest(),
    }


def with_requests(url):
    import requests

    def send(method, path, headers=None, body=None, timeout_s=TIMEOUT_S):
        got = requests.request(method, url + path, headers=headers, data=body, timeout=timeout_s)
        return observed(method, got.status_code, got.reason, got.raw.headers.getlist, got.content)

    def events():
        lines = requests.get(f"{url}/events", stream=True, timeout=TIMEOUT_S).iter_lines(1)
        return [next(lines).decode(), send("GET", "/seen")["status"], next(lines).decode()]

    return general(send, events)


def with_httpx(url):
    import httpx

    def send(method, path, headers=None, body=None, timeout_s=TIMEOUT_S):
        options = {"content": body, "timeout": timeout_s, "follow_redirects": True}
        got = httpx.request(method, url + path, headers=headers, **options)
        values_of = got.headers.get_list
        return observed(method, got.status_code, got.reason_phrase, values_of, got.content)

    def events():
        with httpx.stream("GET", f"{url}/events", timeout=TIMEOUT_S) as response:
            lines = response.iter_lines()
            return [next(lines), send("GET", "/seen")["status"], next(lines)]

    return general(send, events)


def with_aiohttp(url):
    import aiohttp

    async def send(method, path, headers=None, body=None, timeout_s=TIMEOUT_S):
        options = {"headers": headers, "data": body, "timeout": aiohttp.ClientTimeout(timeout_s)}
        async with aiohttp.request(method, url + path, **options) as got:
            content = await got.read()
            return observed(
                method, got.status, got.reason, lambda name: got.headers.getall(name, []), content
            )

    async def events():
        async with aiohttp.request("GET", f"{url}/events") as response:
            first = await response.content.readline()
            status = (await send("GET", "/seen"))["status"]
            return [
                first.decode().strip(),
                status,
                (await response.content.read()).decode().strip(),
            ]

    return general(lambda *request: asyncio.run(send(*request)), lambda: asyncio.run(events()))


def general(send, events):
    probes = {name: lambda request=request: send(*request) for name, request in REQUESTS.items()}
    return probes | {"events": events}


def with_boto3(url):
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    import boto3
    from botocore import UNSIGNED
    from botocore.config import Config

    def client(**settings):
        config = Config(retries={"total_max_attempts": 1}, **settings)
        keys = {"aws_access_key_id": "mine", "aws_secret_access_key": "mine"}
        return boto3.client("s3", "us-east-1", endpoint_url=url, config=config, **keys)

    s3 = client(
        signature_version=UNSIGNED,
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
    )
    file = {"Bucket": "bucket", "Key": "file"}

    def echoed(client, key):
        return json.load(client.get_object(Bucket="echo", Key=key)["Body"])

    return {
        "binary": lambda: s3.get_object(**file)["Body"].read().hex(),
        "head": lambda: s3.head_object(**file)["ContentLength"],
        "range": lambda: s3.get_object(**file, Range="bytes=2-5")["Body"].read().hex(),
        "put": lambda: s3.put_object(Bucket="echo", Key="new", Body=b"tea")["ETag"],
        "not_found": lambda: s3.get_object(Bucket="status", Key="404"),
        "tracing": lambda: sorted(echoed(s3, "traced")["headers"]),
        "checksum": lambda: sorted(echoed(client(signature_version=UNSIGNED), "sum")["headers"]),
        "signed": lambda: sorted(echoed(client(), "signed")["headers"]).count("authorization"),
    }


def with_huggingface_hub(url):
    os.environ.update(HF_ENDPOINT=url, HF_HOME=tempfile.mkdtemp(), HF_HUB_DISABLE_TELEMETRY="1")
    os.environ.update(HF_HUB_DISABLE_XET="1", HF_HUB_DISABLE_PROGRESS_BARS="1")
    import huggingface_hub as hub

    def echoed(**headers):
        response = hub.get_session().get(f"{url}/echo/traced", headers=headers)
        return sorted(response.json()["headers"])

    return {
        "binary": lambda: Path(hub.hf_hub_download("acme/model", "file")).read_bytes().hex(),
        "head": lambda: hub.get_hf_file_metadata(hub.hf_hub_url("acme/model", "file")).size,
        "get": lambda: hub.model_info("acme/model").id,
        "tracing": echoed,
        "authorization": lambda: echoed(Authorization="Bearer mine").count("authorization"),
    }


def outcome(url, name, probe):
    urllib.request.urlopen(f"{url}/probe/{name}").close()  # so that the test knows which one runs
    try:
        return probe()
    except Exception as failure:
        return {"error": type(failure).__name__}


if __name__ == "__main__":
    name, url = sys.stdin.read().split()
    probes = globals()[f"with_{name}"](url)
    print(json.dumps({name: outcome(url, name, probe) for name, probe in probes.items()}))
