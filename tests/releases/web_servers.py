"""Run real Apache and nginx on loopback, with the compression that Debian's packages turn on."""

import os
import socket
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.releases.nodes import ROOT, wait_for

PAGE = "<p>A paragraph that is worth compressing.</p>\n" * 200
PROGRAMS = {"apache": Path("/usr/sbin/apache2"), "nginx": ROOT / ".venv-agents/nginx"}
_APACHE_MODULES = ("mpm_event", "authz_core", "filter", "deflate")
_APACHE = """
ServerRoot {folder}
ServerName localhost
Listen 127.0.0.1:{port}
PidFile {folder}/pid
ErrorLog {folder}/log
DocumentRoot {folder}
<Location />
    ForceType text/html
</Location>
AddOutputFilterByType DEFLATE text/html
"""
_NGINX = """
daemon off;
master_process off;
pid {folder}/pid;
events {{}}
http {{
    access_log off;
    {temporary_paths}
    gzip on;
    server {{ listen 127.0.0.1:{port}; root {folder}; {locations} }}
}}
"""


def _command(name, folder, port, locations):
    file = folder / "server.conf"
    if name == "nginx":
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        paths = " ".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
        file.write_text(
            _NGINX.format(folder=folder, port=port, temporary_paths=paths, locations=locations)
        )
        return [PROGRAMS[name], "-e", "stderr", "-c", file]
    modules = "".join(
        f"LoadModule {module}_module /usr/lib/apache2/modules/mod_{module}.so\n"
        for module in _APACHE_MODULES
    )
    user = "User nobody\nGroup nogroup\n" if os.geteuid() == 0 else ""
    file.write_text(modules + user + _APACHE.format(folder=folder, port=port))
    return [PROGRAMS[name], "-DFOREGROUND", "-f", file]


def _is_listening(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def web_server(name, locations=""):
    """Yield the origin of a server that has `PAGE` at /page.html."""
    if not PROGRAMS[name].exists():
        pytest.skip(f"needs {name}: make tools")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory(dir="/tmp") as path:
        folder = Path(path)
        page = folder / "page.html"
        page.write_text(PAGE)
        os.utime(page, (1e9, 1e9))  # Apache gives a file that was just changed a weak ETag
        folder.chmod(0o755)
        page.chmod(0o644)
        # Apache signals its whole process group when it stops.
        with subprocess.Popen(
            _command(name, folder, port, locations), start_new_session=True
        ) as server:
            try:
                wait_for(lambda: server.poll() is not None or _is_listening(port))
                assert server.poll() is None, f"{name} did not start"
                yield f"http://127.0.0.1:{port}"
            finally:
                server.terminate()
