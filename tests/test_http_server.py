"""The HTTP server that other tests share."""

import json
import socket
import ssl
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection

import pytest

from sandbox.runtimes.native.loopback.certificates import Authority
from tests.http_server import LoopbackServer, QuietHandler


class Echo(QuietHandler):
    def do_POST(self):
        self.send_json(201, self.read_json())


def echo(connection):
    with closing(connection):
        connection.request("POST", "/", '["tea"]')
        response = connection.getresponse()
        return response.status, response.headers["content-type"], json.load(response)


def test_server_answers_without_logging_until_its_block_ends(capsys):
    with LoopbackServer(Echo) as server:
        assert echo(HTTPConnection(*server.server_address)) == (201, "application/json", ["tea"])
    assert server.fileno() == -1
    assert capsys.readouterr().err == ""


def test_burst_of_connections_waits_until_it_is_accepted():
    server = LoopbackServer(Echo)
    with ExitStack() as stack:
        stack.callback(server.server_close)
        for _ in range(50):
            client = socket.create_connection(server.server_address, timeout=60)
            assert stack.enter_context(client).getpeername() == server.server_address


def test_silent_client_does_not_block_tls_handshakes():
    authority = Authority("site")
    trusting = ssl.create_default_context(cadata=authority.pem)
    with (
        LoopbackServer(Echo, tls=authority.context("127.0.0.1")) as server,
        socket.create_connection(server.server_address),
    ):
        assert server.url.startswith("https://")
        assert echo(HTTPSConnection(*server.server_address, context=trusting))[0] == 201


@pytest.mark.parametrize(("error", "is_printed"), [(BrokenPipeError, False), (KeyError, True)])
def test_only_bugs_of_a_handler_are_printed(capsys, error, is_printed):
    class Failing(QuietHandler):
        def do_POST(self):
            self.read_body()
            raise error

    with LoopbackServer(Failing) as server, pytest.raises(ConnectionError):
        echo(HTTPConnection(*server.server_address))
    assert bool(capsys.readouterr().err) == is_printed
