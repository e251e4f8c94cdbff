"""Sockets that carry HTTP requests to the node, which sends them if the agent may.

So `urllib`, `requests` and `httpx` work unchanged: they write a request, and read a response. What
is no HTTP request does not leave the agent.
"""

import errno
import io
import posixpath
import re
import socket
import sys
import types

_CERTIFICATES = "/certificates-of-the-node.pem"  # `requests` looks for such a file
_OURS = {"host", "connection", "content-length", "transfer-encoding", "accept-encoding"}


class Connection:
    """A TCP connection as a client sees it, for one request."""

    def __init__(self, family=socket.AF_INET, type=socket.SOCK_STREAM, proto=0, fileno=None):
        if type != socket.SOCK_STREAM or fileno is not None:
            raise PermissionError(errno.EACCES, "an agent has no such socket; it can send HTTP")
        self.family, self.type, self.proto = family, type, proto
        self._scheme, self._host, self._port = "http", "", 80
        self._sent, self._response = bytearray(), None
        self._timeout = None

    def connect(self, address) -> None:
        self._host, self._port = address[:2]

    def over_tls(self, host):
        self._scheme, self._host = "https", host or self._host
        return self

    def send(self, data) -> int:
        if self.keep(data):
            self._answer()  # now, as clients expect that a refused connection fails here
        return len(data)

    def keep(self, data) -> bool:
        """Add to the request, and return whether it is complete; `recv` then sends it."""
        self._sent += data
        return self._is_asked()

    def sendall(self, data) -> None:
        self.send(data)

    def recv(self, count, _flags=0) -> bytes:
        return self._answer().read(count)

    def recv_into(self, buffer, count=0, _flags=0) -> int:
        return self._answer().readinto(memoryview(buffer)[: count or len(buffer)])

    def makefile(self, mode="r", buffering=None, **_):
        if "w" in mode:
            raise OSError(errno.ENOTSUP, "write with send")
        return io.BufferedReader(_Reader(self))

    def settimeout(self, seconds) -> None:
        self._timeout = seconds

    def gettimeout(self):
        return self._timeout

    def setblocking(self, _) -> None: ...

    def setsockopt(self, *_) -> None: ...

    def getsockopt(self, *_) -> int:
        return 0

    def shutdown(self, _) -> None: ...

    def close(self) -> None: ...

    def fileno(self) -> int:
        return -1

    def getpeername(self):
        return self._host, self._port

    def getsockname(self):
        return "127.0.0.1", 0

    def getpeercert(self, binary_form=False):
        return b"" if binary_form else {"subjectAltName": (("DNS", self._host),)}

    def version(self) -> str:
        return "TLSv1.3"

    def selected_alpn_protocol(self):
        return None

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None: ...

    def bind(self, *_):
        raise PermissionError(errno.EACCES, "nobody can connect to an agent; it gets tasks")

    listen = accept = bind

    def _is_asked(self) -> bool:
        """Return whether the request is there as a whole."""
        head, body_at = self._head()
        if b"\r\ntransfer-encoding: chunked" in head.lower():
            return self._sent.endswith(b"\n0\r\n\r\n", body_at - 1)
        length = re.search(rb"\r\ncontent-length: *(\d+)", head.lower())
        return bool(head) and len(self._sent) - body_at >= int(length[1] if length else 0)

    def _head(self) -> tuple[bytes, int]:
        """Return the request's head, which is empty while incomplete, and the body's offset."""
        end = max(self._sent.find(b"\r\n\r\n"), 0)
        return bytes(self._sent[:end]), end + 4

    def _answer(self) -> io.BytesIO:
        if self._response is None:
            try:
                self._response = io.BytesIO(self._fetch())
            except MemoryError:
                why = "the HTTP body does not fit in the agent's memory: raise memory_mb"
                raise ConnectionError(errno.ENOMEM, why) from None
        return self._response

    def _fetch(self) -> bytes:
        import akshi

        head, body_at = self._head()
        body = bytes(memoryview(self._sent)[body_at:])
        first, *lines = head.decode("latin-1").split("\r\n")
        method, _, target = first.removesuffix(" HTTP/1.1").removesuffix(" HTTP/1.0").partition(" ")
        if not head or first == f"{method} {target}":
            raise PermissionError(errno.EACCES, "only HTTP requests leave an agent")
        headers = {n.strip(): v.strip() for n, _, v in (line.partition(":") for line in lines)}
        if headers.get("Transfer-Encoding", "").lower() == "chunked":
            body = _joined(body)
        port = "" if self._port == {"http": 80, "https": 443}[self._scheme] else f":{self._port}"
        url = target if "://" in target else f"{self._scheme}://{self._host}{port}{target}"
        try:
            got = akshi.http.fetch(
                url,
                method=method,
                headers={n: v for n, v in headers.items() if n.lower() not in _OURS},
                body=body or None,
                timeout_ms=int(self._timeout * 1000) if self._timeout else None,
            )
        except akshi.Fault as fault:
            raise ConnectionError(errno.ECONNREFUSED, f"{url}: {fault}") from fault
        kept = [f"{n}: {v}" for n, v in got.headers.items() if n not in _OURS]
        # Only the result of a HEAD request has these headers, for the body that a GET would get.
        if "transfer-encoding" not in got.headers:
            kept.append(f"content-length: {got.headers.get('content-length', len(got.body))}")
        lines = [f"HTTP/1.1 {got.status} ", *kept, "connection: close", "", ""]
        return "\r\n".join(lines).encode("latin-1", "replace") + got.body


class _Reader(io.RawIOBase):
    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def readable(self) -> bool:
        return True

    def readinto(self, buffer) -> int:
        return self._connection.recv_into(buffer)


def _joined(chunked: bytes) -> bytes:
    """Return the body whose chunks these are."""
    body = io.BytesIO()
    source = io.BytesIO(chunked)
    while (line := source.readline()) and (count := int(line.partition(b";")[0], 16)):
        body.write(source.read(count))
        source.readline()
    return body.getvalue()


def look_up(host, port, family=0, type=0, proto=0, flags=0):
    """Return the name itself as its address: the node looks it up."""
    if isinstance(port, str):
        port = {"http": 80, "https": 443}.get(port) or int(port)
    return [(socket.AF_INET, type or socket.SOCK_STREAM, proto or 6, "", (host, port or 0))]


def install() -> None:
    """Let all clients use these sockets, and believe that there are certificates."""
    socket.socket, socket.getaddrinfo = Connection, look_up
    certifi = types.ModuleType("certifi")
    certifi.where = lambda: _CERTIFICATES
    certifi.contents = lambda: ""
    sys.modules["certifi"] = certifi
    exists = posixpath.exists
    posixpath.exists = lambda path: path == _CERTIFICATES or exists(path)
