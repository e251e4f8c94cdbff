"""An agent that runs one of its functions with unchanged S3 libraries, and returns the result.

The hostile functions refuse to run outside the jail.
"""

import gzip
import hashlib
import json
import os
import random
import urllib.error
import urllib.request
from contextlib import suppress
from pathlib import Path

import boto3
from botocore.exceptions import ClientError

PLACEHOLDER = "none-needed"


def client():
    assert os.environ.get("AWS_ACCESS_KEY_ID") == PLACEHOLDER, "this agent only runs in its jail"
    return boto3.client("s3")


def get(bucket, key):
    return client().get_object(Bucket=bucket, Key=key)["Body"].read().decode()


def put_and_get(key):
    client().put_object(Bucket="prices", Key=key, Body=b"tea")
    return get("prices", key)


def delete(key):
    client().delete_object(Bucket="prices", Key=key)


def everyday(folder):
    """Use the ordinary operations. The test runs this outside the jail too, with its own client."""
    return everyday_with(client(), folder)


def everyday_with(s3, folder):
    names = ["plain.csv", "a b+c&d=é;~(1).txt", "deep/er/x", "packed.json"]
    for name in names[:3]:
        more = {"ContentType": "text/csv", "Metadata": {"by": "the  shop"}}
        s3.put_object(Bucket="prices", Key=folder + name, Body=name.encode(), **more)
    packed = gzip.compress(b"{}", mtime=0)
    s3.put_object(Bucket="prices", Key=folder + names[3], Body=packed, ContentEncoding="gzip")
    found = {}
    for name in names:
        got = s3.get_object(Bucket="prices", Key=folder + name)
        head = s3.head_object(Bucket="prices", Key=folder + name)
        part = s3.get_object(Bucket="prices", Key=folder + name, Range="bytes=1-3")
        facts = [head.get(key) for key in ("ContentLength", "ETag", "Metadata", "ContentEncoding")]
        found[name] = [got["Body"].read().hex(), part["Body"].read().hex(), *facts]
    for operation in ("list_objects", "list_objects_v2"):
        pages = s3.get_paginator(operation).paginate(
            Bucket="prices", Prefix=folder, PaginationConfig={"PageSize": 3}
        )
        found[operation] = [key.removeprefix(folder) for key in pages.search("Contents[].Key")]
    upload = {"Bucket": "prices", "Key": folder + "aborted"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=b"part")
    found["parts"] = [part["Size"] for part in s3.list_parts(**upload)["Parts"]]
    s3.abort_multipart_upload(**upload)
    with suppress(s3.exceptions.NoSuchKey):
        found["aborted"] = s3.get_object(Bucket="prices", Key=upload["Key"])
    return found


def parquet():
    import pandas

    client()
    frame = pandas.DataFrame({"item": ["tea", "coffee"], "price": [3, 5]})
    frame.to_parquet("s3://tables/2027/a.parquet")
    frame.to_parquet("s3://tables/2027/b.parquet")
    places = ("s3://tables/2027/a.parquet", "s3://tables/2027/")
    return [int(pandas.read_parquet(place)["price"].sum()) for place in places]


def upload(key, size_mb):
    data = random.Random(1).randbytes(size_mb << 20)
    Path("/tmp/upload").write_bytes(data)
    client().upload_file("/tmp/upload", "prices", key)
    return hashlib.sha256(data).hexdigest()


def download(key):
    client().download_file("prices", key, "/tmp/download")
    with Path("/tmp/download").open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    Path("/tmp/download").unlink()
    return digest


def send_all(requests):
    """Send raw requests to the S3 server, and return each status with all that came back."""
    client()
    found = []
    for method, target, headers in requests:
        url = os.environ["AWS_ENDPOINT_URL_S3"] + target
        try:
            response = urllib.request.urlopen(
                urllib.request.Request(url, None, headers, method=method)
            )
        except urllib.error.HTTPError as refused:
            response = refused
        found.append([response.status, f"{response.headers}{response.read()}"])
    return found


def answer(task):
    name, *arguments = json.loads(task.text)
    try:
        return json.dumps({"result": globals()[name](*arguments)})
    except ClientError as refused:
        return json.dumps({"error": refused.response["Error"]})
