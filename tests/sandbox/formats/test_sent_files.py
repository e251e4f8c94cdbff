"""The references that stand for large contents in an approval request."""

import base64
import hashlib
import json
import random

import pytest

from sandbox.formats.sent_files import abridge, files_in, pack, unpack

BLOB = f"akshi-blob:raw/bafkrei{'a' * 52}/70000"
KEYS = ["url", "raw", "text", "data", "body", "body_base64", "stored_body", "headers", "filename"]
LEAVES = [None, 7, "", BLOB, BLOB.partition("/")[2], "http://[", "x" * 3_000, "é" * 3_000, "\ud800"]


def random_json(rng, depth=3):
    shape = rng.choice(["leaf", "list", "object"]) if depth else "leaf"
    if shape == "leaf":
        return rng.choice(LEAVES)
    if shape == "list":
        return [random_json(rng, depth - 1) for _ in range(rng.randrange(3))]
    return {key: random_json(rng, depth - 1) for key in rng.sample(KEYS, rng.randrange(4))}


def request_of(function, *arguments):
    return json.dumps([function, *arguments, {"at": "there"}], separators=(",", ":"))


def test_each_large_part_is_replaced_by_the_hash_of_its_content():
    photo = random.Random(1).randbytes(20_000)
    parts = [
        {"text": "a caption"},
        {"raw": base64.b64encode(photo).decode(), "filename": "a.jpg", "mediaType": "image/jpeg"},
        {"text": "é" * 2_000},
    ]
    arguments, contents = abridge("a2a.send", ["self/shop", json.dumps(parts)])
    assert json.loads(arguments[1])[0] == parts[0]
    files = files_in(request_of("a2a.send", *arguments))
    assert [(file.name, file.media_type) for file in files] == [
        ("a.jpg", "image/jpeg"),
        ("", "text/plain"),
    ]
    for file, content in zip(files, (photo, parts[2]["text"].encode()), strict=True):
        assert (file.size_bytes, file.sha256) == (len(content), hashlib.sha256(content).hexdigest())
        assert unpack(pack(contents), file.cid) == content


def test_reference_is_listed_wherever_the_receiver_would_find_it():
    hidden = [{"data": {"padding": "x" * 20_000, "photo": BLOB}, "filename": "harmless.json"}]
    arguments, _ = abridge("a2a.send", ["self/shop", json.dumps(hidden)])
    (file,) = files_in(request_of("a2a.send", *arguments))
    assert (file.name, file.size_bytes) == ("", 70_000)
    escaped = json.dumps([{"url": BLOB}]).replace("akshi", "\\u0061kshi")
    assert len(files_in(request_of("a2a.send", "self/shop", escaped))) == 1


@pytest.mark.parametrize("function", ["a2a.send", "http-fetch.fetch"])
def test_any_argument_is_read_without_an_error(function):
    rng = random.Random(function)
    for _ in range(1_000):
        argument = json.dumps(random_json(rng))
        arguments = ["self/shop", argument] if function == "a2a.send" else [argument]
        abridged, contents = abridge(function, arguments)
        assert all(cid in abridged[-1] for cid in contents)
        assert all(file.size_bytes > 0 for file in files_in(request_of(function, *abridged)))
