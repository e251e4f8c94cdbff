"""HTTP server and client helpers shared by the contestants."""

import itertools
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache

import httpx
import uvicorn
from starlette.applications import Starlette

from bench.peers import model

# httpx scans every pooled connection on each request. With 1,000 connections in one pool, that scan
# would dominate the baseline's time.
POOLS = 64


def clients(token: str = "") -> list[httpx.AsyncClient]:
    """Return `POOLS` HTTP clients over which to spread concurrent requests."""
    headers = {"authorization": f"Bearer {token}"} if token else {}
    tls = httpx.create_ssl_context()
    return [
        httpx.AsyncClient(headers=headers, timeout=300, verify=tls, trust_env=False)
        for _ in range(POOLS)
    ]


@cache
def _model_clients() -> Iterator[httpx.AsyncClient]:
    return itertools.cycle(clients())


async def answer_to(text: str) -> str:
    """Send `text` to the mock model if it starts with "wait". Otherwise, echo it."""
    if not text.startswith("wait "):
        return text
    url = f"{os.environ[model.URL_VARIABLE]}/chat/completions"
    return model.text_in(
        (await next(_model_clients()).post(url, json=model.request_for(text))).text
    )


def serve(application_at: Callable[[str], Starlette]) -> None:
    """Bind a free port, print its URL, and serve `application_at(url)` there."""
    config = uvicorn.Config(Starlette(), port=0, log_level="error", access_log=False)
    config.timeout_keep_alive = 300  # Avoid closing an idle connection just as a client reuses it.
    with config.bind_socket() as listener:
        # asyncio sets TCP_NODELAY only on sockets that it creates. Without it, each response is
        # delayed by 40 ms.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        listener.listen(config.backlog)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        config.app = application_at(url)
        print(url, flush=True)
        uvicorn.Server(config).run(sockets=[listener])


@contextmanager
def server_of(module: str) -> Iterator[str]:
    """Run ``python -m MODULE serve``, and yield its URL."""
    command = [sys.executable, "-m", module, "serve"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None, "the stream was opened as a pipe"
        try:
            yield next(line.strip() for line in server.stdout if line.startswith("http://"))
        finally:
            server.terminate()
