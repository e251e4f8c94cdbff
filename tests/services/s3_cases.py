"""Unchanged S3 code, which runs both as an agent and outside the jail. Each case gets a folder."""

import io
import json
import os
import random
import ssl
import urllib.error
import urllib.request

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

BUCKET = "prices"


def _put(key, **more):
    return boto3.client("s3").put_object(Bucket=BUCKET, Key=key, **{"Body": b"tea", **more})


def _keys(folder):
    listed = boto3.client("s3").list_objects_v2(Bucket=BUCKET, Prefix=folder)
    return [found["Key"].removeprefix(folder) for found in listed.get("Contents", [])]


def partitions(folder):
    import pandas
    import s3fs

    frame = pandas.DataFrame({"city": ["Oslo", "New York", "Zürich", "a/b"], "price": [1, 2, 3, 4]})
    frame.to_parquet(f"s3://{BUCKET}/{folder}", partition_cols=["city"])
    files = s3fs.S3FileSystem().glob(f"{BUCKET}/{folder}*/*.parquet")
    cities = pandas.read_parquet(f"s3://{BUCKET}/{folder}")["city"]
    return sorted(name.split("/")[-2] for name in files), sorted(cities)


def large_csv(folder):
    import pandas

    url = f"s3://{BUCKET}/{folder}large.csv"
    pandas.DataFrame({"text": [f"{row:01000}x" for row in range(40_000)]}).to_csv(url)
    return len(pandas.read_csv(url))


def remove(folder):
    import s3fs

    for name in ("a", "b & <c>", "city=New%20York/d", "kept"):
        _put(folder + name)
    files = s3fs.S3FileSystem()
    files.rm([f"{BUCKET}/{folder}a", f"{BUCKET}/{folder}b & <c>"])
    files.rm(f"{BUCKET}/{folder}city=New%20York", recursive=True)
    return _keys(folder)


def headers(folder):
    _put(
        f"{folder}a",
        Metadata={"made_by": "the shop"},
        ContentDisposition="attachment; filename=Prüf.pdf",
        Tagging="kind=list",
        ACL="bucket-owner-full-control",
    )
    found = boto3.client("s3").get_object(Bucket=BUCKET, Key=f"{folder}a")
    return [found.get(name) for name in ("Metadata", "ContentDisposition", "TagCount")]


def expected_owner(folder):
    return _put(f"{folder}a", ExpectedBucketOwner="111122223333")["ETag"]


def kms_key(folder):
    return _put(f"{folder}a", ServerSideEncryption="aws:kms", SSEKMSKeyId="absent")["ETag"]


def bucket_in_host(folder, style):
    _put(f"{folder}a")
    client = boto3.client("s3", config=Config(s3={"addressing_style": style}))
    return client.get_object(Bucket=BUCKET, Key=f"{folder}a")["Body"].read().decode()


def polars_read(folder):
    import polars

    dice = random.Random(1)
    data = io.BytesIO()
    polars.DataFrame({"price": [dice.getrandbits(63) for _ in range(500_000)]}).write_parquet(data)
    _put(f"{folder}a.parquet", Body=data.getvalue())
    return polars.read_parquet(f"s3://{BUCKET}/{folder}a.parquet")["price"].max()


def boto3_upload(folder):
    data = io.BytesIO(random.Random(1).randbytes(80 << 20))
    boto3.client("s3").upload_fileobj(data, BUCKET, f"{folder}a")
    return boto3.client("s3").head_object(Bucket=BUCKET, Key=f"{folder}a")["ETag"]


def s3fs_upload(folder):
    import s3fs

    files = s3fs.S3FileSystem()
    with files.open(f"{BUCKET}/{folder}a", "wb") as file:
        file.write(random.Random(1).randbytes(30 << 20))
    return files.size(f"{BUCKET}/{folder}a")


def _pyarrow():
    from pyarrow.fs import S3FileSystem

    # The constructor does not read the variable.
    return S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL_S3"])


def pyarrow_upload(folder):
    with _pyarrow().open_output_stream(f"{BUCKET}/{folder}a") as file:
        file.write(random.Random(1).randbytes(30 << 20))
    found = boto3.client("s3").head_object(Bucket=BUCKET, Key=f"{folder}a")
    return found["ContentLength"], found["ETag"]


def pyarrow_remove(folder):
    for name in ("a", "kept"):
        _put(folder + name)
    _pyarrow().delete_file(f"{BUCKET}/{folder}a")
    return [key for key in _keys(folder) if key]


def remove_many(folder):
    keys = [{"Key": f"{folder}part-{number:020}.parquet"} for number in range(1_000)]
    _put(keys[-1]["Key"])
    result = boto3.client("s3").delete_objects(Bucket=BUCKET, Delete={"Objects": keys})
    return len(result["Deleted"]), _keys(folder)


def copy(folder):
    _put(f"{folder}a")
    boto3.client("s3").copy_object(
        Bucket=BUCKET, Key=f"{folder}b", CopySource=f"{BUCKET}/{folder}a"
    )
    return _keys(folder)


def versions(folder):
    _put(f"{folder}a")
    objects = [{"Key": f"{folder}a", "VersionId": "null"}]
    boto3.client("s3").delete_objects(Bucket=BUCKET, Delete={"Objects": objects})
    return _keys(folder)


def other_acl(folder):
    return _put(f"{folder}a", ACL="private")["ETag"]


def dots_in_key(folder):
    return _put(f"{folder}%2e%2e/a")["ETag"]


def other_encoding(folder):
    return _put(f"{folder}a", ContentEncoding="br")["ETag"]


def presigned(folder):
    _put(f"{folder}a")
    client = boto3.client("s3", config=Config(signature_version="s3v4"))
    url = client.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": f"{folder}a"})
    # Like many private CAs, the test's lacks the extensions that strict verification requires.
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return urllib.request.urlopen(url, context=context).read().decode()


def stored_secret(_folder):
    return boto3.client("s3").get_object(Bucket=BUCKET, Key="2027/key")["ContentLength"]


def answer(task):
    name, *arguments = json.loads(task.text)
    try:
        return json.dumps({"result": globals()[name](*arguments)})
    except ClientError as refused:
        return json.dumps({"error": refused.response["Error"]["Code"]})
    except urllib.error.HTTPError as refused:
        return json.dumps({"error": refused.status})
