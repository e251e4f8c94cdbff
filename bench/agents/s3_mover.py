"""Write or read an object with boto3, and answer with the seconds that it took."""

import random
import sys
import time

import boto3

PLACE = {"Bucket": "parts", "Key": "large"}
MB = 1_000_000


class Content:
    """A stream of `size_mb` megabytes, of which no two are equal."""

    def __init__(self, size_mb):
        filler = random.Random(time.time_ns()).randbytes(MB - 8)
        self._blocks = (number.to_bytes(8) + filler for number in range(size_mb))
        self._unread = b""

    def read(self, count=sys.maxsize):
        while len(self._unread) < count and (block := next(self._blocks, b"")):
            self._unread += block
        data = self._unread[:count]
        self._unread = self._unread[count:]
        return data


def measure(request):
    action, size_mb = request.split()
    client = boto3.client("s3")
    began_s = time.perf_counter()
    if action == "write":
        client.upload_fileobj(Content(int(size_mb)), **PLACE)
    else:
        chunks = client.get_object(**PLACE)["Body"].iter_chunks(MB)
        assert sum(map(len, chunks)) == int(size_mb) * MB
    return time.perf_counter() - began_s


def answer(task):
    return str(measure(task.text))
