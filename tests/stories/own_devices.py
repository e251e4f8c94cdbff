"""Join the owner's laptop to a server, and sign in to the dashboard."""

from contextlib import contextmanager
from types import SimpleNamespace
from urllib.parse import urlsplit

import httpx

from tests.akshi_mesh.assistant.chat.world import CLERK
from tests.promises import world
from tests.promises.world import WAIT_S


@contextmanager
def joined(parent, config="", **guest_rights):
    """Yield a running server, its owner's laptop, and guest nodes with the given permissions."""
    server = world.node(parent, "server", config)
    (server.home / "clerk.py").write_text(CLERK)
    rights = {"laptop": ["--own-device"], **guest_rights}
    others = {name: world.node(parent, name, "[clients]\nport = 0\n") for name in rights}
    with world.running(server, *others.values()):
        for name, node in others.items():
            line = server.must("invite", "--name", name, *rights[name]).out
            assert node.join(line, "--name", "server").code == 0
            node.wait_linked(server)
        yield SimpleNamespace(server=server, **others)


@contextmanager
def browser(link):
    """Yield a client that has used `link`, and sends what a proxy would pass on."""
    url = urlsplit(link.url)
    headers = {"host": url.netloc, "origin": f"{url.scheme}://{url.netloc}"}
    base = f"http://127.0.0.1:{link.port}"
    with httpx.Client(base_url=base, headers=headers, trust_env=False, timeout=WAIT_S) as web:
        web.headers["cookie"] = web.get(url.path).headers["set-cookie"].partition(";")[0]
        yield web
