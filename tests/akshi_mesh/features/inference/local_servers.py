"""One server that answers like Ollama, llama.cpp and a hosted provider, for the first `chat`."""

from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from akshi_mesh.assistant.setup.finding import SUGGESTED
from tests.akshi_mesh.features.inference.scripted_model import serving_model

TOOLS = ["completion", "tools"]


@dataclass
class Servers:
    """What the server offers, and the requests that it got.

    Attributes:
        ollama: the capabilities of each Ollama model, or None if Ollama is not running.
        window, keeps: the context window that Ollama loads a model with, and how long it stays.
        listing: the status and body of `GET /v1/models`.
        key: the API key that `/v1` requires, if any.
    """

    url: str = ""
    ollama: dict | None = None
    remote: tuple = ()
    sizes: tuple = ()
    broken: tuple = ()
    window: int = 4_096
    keeps: timedelta = timedelta(minutes=5)
    loaded: list = field(default_factory=list)
    listing: tuple = (404, {})
    key: str = ""
    requests: list = field(default_factory=list)

    @property
    def environment(self):
        """Variables that keep a command away from this machine's real servers and keys."""
        keys = {f"{name.upper()}_API_KEY": "" for name in SUGGESTED}
        keys |= {"GOOGLE_API_KEY": "", "GOOGLE_GEMINI_BASE_URL": ""}
        return keys | {"OLLAMA_HOST": self.url, "LLAMA_ARG_PORT": self.url.rpartition(":")[2]}

    @property
    def prompted(self):
        return [body["model"] for body, _ in self.requests if body and "messages" in body]

    def answer(self, request, body):
        given = request.headers.get("Authorization", "").removeprefix("Bearer ")
        self.requests.append((body, given))
        if request.path.startswith("/v1") and self.key and given != self.key:
            return 401, {"error": {"message": "Invalid API Key"}}
        if request.path == "/v1/models":
            return self.listing
        if request.path == "/api/tags" and self.ollama is not None:
            remote = {name: {"remote_host": "https://ollama.com:443"} for name in self.remote}
            sizes = {name: {"details": {"parameter_size": size}} for name, size in self.sizes}
            more = remote | sizes
            return 200, {"models": [{"name": name, **more.get(name, {})} for name in self.ollama]}
        if request.path == "/api/show":
            capabilities = self.ollama[body["model"]]
            return 200, {} if capabilities is None else {"capabilities": capabilities}
        if body and body["model"] in self.broken:
            return 400, {"error": "model requires more system memory"}
        return self._loading(request.path, body)

    def _loading(self, path, body):
        if path == "/api/generate":
            entry = {
                "name": f"{body['model']}:latest",
                "context_length": body.get("options", {}).get("num_ctx", self.window),
                "expires_at": (datetime.now(UTC) + self.keeps).isoformat(),
            }
            self.loaded = [entry]
            return 200, {"done": True, "done_reason": "load"}
        return (200, {"models": self.loaded}) if path == "/api/ps" else None


def listing_of(*names, owner="llamacpp"):
    return 200, {"object": "list", "data": [{"id": name, "owned_by": owner} for name in names]}


@contextmanager
def serving(script=lambda _task, _results: "ready"):
    servers = Servers()
    with serving_model(script, servers.answer) as servers.url:
        yield servers
