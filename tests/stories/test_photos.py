"""The built-in assistant gets photos that its model rejects."""

import base64
import io
import json
import random

import pytest

from tests.releases.assistant_home import scripted_model
from tests.releases.nodes import Node
from tests.sandbox.reader.photo_files import jpeg, quarters, read_png

pytestmark = pytest.mark.slow("extended")
ROUTE = '[[router.routes]]\nname = "local"\nprovider = "openai"\nmodel = "scripted"\n'


def limit_requests(server):
    """Make a scripted model reject the requests for which `server.refusal` returns a reason."""

    class Handler(server.RequestHandlerClass):
        def do_POST(self):
            body = self.read_body()
            request = json.loads(body)
            content = request["messages"][-1]["content"]
            parts = content if isinstance(content, list) else []
            server.images = [part["image_url"]["url"] for part in parts if "image_url" in part]
            if reason := server.refusal(server.images):
                error = json.dumps({"error": {"message": reason}}).encode()
                self.send_body(400, error)
                return
            body = json.dumps({"messages": [{"role": "user", "content": "say Seen."}]}).encode()
            self.rfile = io.BytesIO(body)
            self.headers.replace_header("content-length", str(len(body)))
            super().do_POST()

    server.RequestHandlerClass = Handler


def test_large_photos_are_scaled_down_and_a_model_without_vision_still_answers(tmp_path):
    noise = random.Random(1)

    def shade(x, y):
        return min(max(quarters(x, y) + noise.randrange(-30, 30), 0), 255)

    def ask(*sizes_mb):
        options = ["--timeout", "5m"]
        for number, size_mb in enumerate(sizes_mb):
            file = tmp_path / f"{number}.jpg"
            file.write_bytes(jpeg(4_032, 3_024, shade, orientation=6, padding_bytes=size_mb << 20))
            options += ["--file", file]
        return node.command("task", "send", "self/assistant", "what is it?", *options)

    node = Node(tmp_path / "home")
    node.command("init")
    with scripted_model() as model:
        limit_requests(model)
        config = f'[mesh]\nlisten = "off"\n{ROUTE}base_url = "{model.url}"\n'
        (node.home / "runtime.toml").write_text(config)
        node.command("agents", "add", "assistant")
        with node.running():
            model.refusal = lambda urls: (
                any(len(url) > 5 << 20 for url in urls) and "image exceeds 5 MB maximum"
            )
            for sizes_mb in ([9], [19], [9, 9, 9]):  # the last two exceed the agent's memory
                assert ask(*sizes_mb) == "Seen."
                copies = [base64.b64decode(url.partition(",")[2]) for url in model.images]
                assert list(map(read_png, copies)) == [(1_176, 1_568, "2031")] * len(sizes_mb)
            model.refusal = lambda urls: urls and "this model does not support image input"
            assert ask(0).startswith("Seen.\n\nNot shown to the model:\n- 0.jpg:")
