"""`models add` explains connection errors, and points out the variables that it does not use."""

from contextlib import suppress

import pytest
import trio

from akshi_mesh.features.inference import ollama, retries
from akshi_mesh.http import client
from akshi_mesh.program.main import main
from sandbox.errors import RequestFailed
from sandbox.runtimes.native.loopback.certificates import Authority


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Return a function that runs a command in a new home, and returns its stderr."""
    monkeypatch.setattr(retries, "PAUSES_S", ())

    def run(*words):
        main([*words, "--home", str(tmp_path / "home")])
        return capsys.readouterr().err

    run("init")
    return run


@pytest.fixture
def no_network(monkeypatch):
    async def fail(*_args, **_kwargs):
        raise RequestFailed("network is unreachable")

    monkeypatch.setattr(client, "addresses_of", fail)


def test_proxy_variable_is_reported_without_its_password(run, monkeypatch, no_network):
    monkeypatch.setenv("HTTPS_PROXY", "http://ann:hunter2@proxy.invalid:3128")
    error = run(
        "models", "add", "ollama", "--url", "http://gpu.invalid", "--model", "m", "--no-key"
    )
    assert "HTTPS_PROXY is set" in error
    assert "[proxy]" in error.splitlines()[-1]
    assert "hunter2" not in error


def test_ollama_host_is_reported(run, monkeypatch, no_network):
    monkeypatch.setenv("OLLAMA_HOST", "gpu.invalid")
    error = run("models", "add", "ollama", "--model", "m", "--no-key")
    assert "--url http://gpu.invalid:11434" in error
    assert "--url" in error.splitlines()[-1]


@pytest.mark.parametrize(
    ("value", "url"),
    [
        ("", None),
        ("0.0.0.0:11434", None),
        (":8000", "http://127.0.0.1:8000"),
        ("https://ann:hunter2@gpu/ollama", "https://gpu:443/ollama"),
        ("[fd00::1]", "http://[fd00::1]:11434"),
        ("gpu:port", "URL"),
    ],
)
def test_ollama_host_is_converted_to_a_url(value, url):
    notice = ollama.unused_host(value)
    assert (notice and notice.split()[-1]) == url


async def test_untrusted_certificate_suggests_ssl_cert_file(run, nursery):
    async def handshake(stream):
        with suppress(trio.BrokenResourceError):
            await stream.do_handshake()

    tls = Authority("private").context("127.0.0.1")
    (listener,) = await trio.open_ssl_over_tcp_listeners(0, tls, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, handshake, [listener])
    url = f"https://127.0.0.1:{listener.transport_listener.socket.getsockname()[1]}/v1"
    error = await trio.to_thread.run_sync(run, "models", "add", url, "--model", "m", "--no-key")
    assert "SSL_CERT_FILE" in error
