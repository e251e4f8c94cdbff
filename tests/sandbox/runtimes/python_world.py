"""Python agents in real workers, with a host that responds immediately."""

import base64
import json
import os
import secrets
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trio

from akshi_mesh.process.home import shared_cache
from sandbox.agent_spec import AgentSpec
from sandbox.agents.worker_session import limits_of
from sandbox.capabilities import local_zone
from sandbox.hostcall import Answer, Call, Faulted, GuestReturned, Run
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.runtime import WasmRuntime
from sandbox.runtimes.wasm.zygote import Zygote
from tests.forks import ForkedZygote


@dataclass
class Host:
    """Its clock moves only while the guest waits, and each HTTP request takes one second."""

    now_ms: int = 1_800_000_000_000
    functions: list[str] = field(default_factory=list)
    open: dict[int, tuple[int, str]] = field(default_factory=dict)
    zone: bytes = b""

    def answers(self, call: Call) -> list[Answer]:
        self.functions.append(call.function)
        before, text = [], ""
        match call.function, call.arguments:
            case "task.random", (count,):
                text = secrets.token_hex(count)
            case "task.now", _:
                text = str(self.now_ms)
            case "task.wait", (wait_ms,):
                self.now_ms += wait_ms
            case "task.next", (timeout_ms,):
                end_ms, number = min((end, number) for number, (end, _) in self.open.items())
                if end_ms <= self.now_ms + timeout_ms:
                    before, text = [Answer(number, self.open.pop(number)[1])], str(number)
                self.now_ms = max(self.now_ms, min(end_ms, self.now_ms + timeout_ms))
            case "http-fetch.fetch", (request,) if local_zone.URL in request:
                text = json.dumps({"body": base64.b64encode(self.zone).decode()})
            case "http-fetch.fetch" | "inference.prompt", _:
                text = self._slow_answer(call)
                if call.is_started:
                    self.open[call.number] = self.now_ms + 1_000, text
                    return []
                self.now_ms += 1_000
        return [*before, Answer(call.number, text)]

    def _slow_answer(self, call: Call) -> str:
        if call.function == "http-fetch.fetch":
            return json.dumps({"status": 200, "headers": {}, "body": "x", "url": ""})
        answer = {"text": "x", "model": "m", "finish": "stop"}
        if b"inputSchema" in call.arguments[0] and b"tool_call_id" not in call.arguments[0]:
            tool = {"name": "look", "arguments": "{}"}
            answer["tool_calls"] = [{"id": f"c{number}", **tool} for number in range(3)]
        return json.dumps(answer)


class SameHost(Host):
    def answers(self, call):
        self.functions.append(call.function)
        return [Answer(call.number, "07" * 32 if call.function == "task.random" else "5")]


async def frames_of(python, worker, text):
    host = SameHost()
    await python.begin(worker, text)
    frames = [await worker.receive()]
    while isinstance(frames[-1], Call):
        for answer in host.answers(frames[-1]):
            await worker.send(answer)
        frames.append(await worker.receive())
    return frames


@dataclass
class PythonWorld:
    folder: Path
    zygote: Zygote
    runtime: WasmRuntime

    async def image(self, source: str, **facts):
        (self.folder / "agent.py").write_text(source)
        facts = {"source": str(self.folder), "memory_mb": 64} | facts
        spec = AgentSpec("agent", "", **facts)
        self.limits = limits_of(spec)
        image = await self.runtime.prepare(spec)
        await self.zygote.wait_killed()  # the compiler
        return image

    async def worker(self, source: str, **facts):
        image = await self.image(source, **facts)
        self.cid = image.cid
        try:
            return await self.runtime.start(image, self.limits)
        finally:
            image.close()

    async def begin(self, worker, text: str = ""):
        task = {"id": "00", "from": "me", "message": {"parts": [{"text": text}]}}
        await worker.send(Run(self.limits, json.dumps(task)))

    async def run(self, worker, text: str = "", host: Host | None = None) -> str:
        """Return the text of the answer, or the reason why there is none."""
        host = host or Host()
        with trio.fail_after(120):
            await self.begin(worker, text)
            while True:
                match await worker.receive():
                    case Call() as call:
                        for answer in host.answers(call):
                            await worker.send(answer)
                    case GuestReturned(ok=True, text=parts):
                        return json.loads(parts)[0]["text"]
                    case GuestReturned(text=why) | Faulted(why=why):
                        return why


@pytest.fixture
async def python(nursery, tmp_path):
    zygote = ForkedZygote()
    await nursery.start(zygote.run)
    shared = shared_cache(os.environ)
    compiler = Compiler(zygote, directory=tmp_path / "aot", key=bytes(32), shared=shared)
    (tmp_path / "agent").mkdir()
    yield PythonWorld(tmp_path / "agent", zygote, WasmRuntime(zygote, compiler))
    nursery.cancel_scope.cancel()
