"""The `uagents` contestant: a client that sends signed messages to an echo agent.

The client is given the agent's address, so no directory service is involved.
"""

import asyncio
import logging
import multiprocessing
import socket

from uagents import Agent, Context, Model
from uagents.communication import send_message_raw
from uagents.resolver import RulesBasedResolver
from uagents_core.identity import Identity

from bench.peers.orders import run_workloads

SEED = "an agent for measurements"
WAIT_S = 60


class Ping(Model):  # type: ignore[misc]
    text: str


class Pong(Model):  # type: ignore[misc]
    text: str


def serve(port: int) -> None:
    """Run an agent on `port` that echoes each message."""
    agent = Agent(
        name="echo",
        seed=SEED,
        port=port,
        enable_agent_inspector=False,
        log_level=logging.ERROR,
        publish_agent_details=False,
        report_events=False,
        mark_inactive_on_shutdown=False,
        handle_messages_concurrently=True,
    )

    @agent.on_message(model=Ping, replies={Pong}, allow_unverified=False)  # type: ignore[untyped-decorator]
    async def answer(context: Context, sender: str, ping: Ping) -> None:
        await context.send(sender, Pong(text=ping.text))

    agent.run()


async def ask(port: int) -> None:
    """Run the workloads from stdin against the agent on `port`."""
    address = Identity.from_seed(SEED, 0).address
    resolver = RulesBasedResolver({address: f"http://127.0.0.1:{port}/submit"})
    digest = Model.build_schema_digest(Ping)
    # The server allows one pending request per sender, so concurrent calls need separate
    # identities.
    free = [Identity.generate() for _ in range(64)]

    async def call(text: str) -> str:
        sender = free.pop()
        try:
            answer = await send_message_raw(
                address,
                digest,
                Ping(text=text).model_dump_json(),
                Pong,
                sender,
                resolver,
                timeout=WAIT_S,
                sync=True,
            )
        finally:
            free.append(sender)
        assert isinstance(answer, Pong), str(answer)[:200]
        return answer.text

    while True:
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            await asyncio.sleep(0.05)
        else:
            writer.close()
            break
    await run_workloads(call)


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = multiprocessing.get_context("spawn").Process(target=serve, args=(port,), daemon=True)
    server.start()
    try:
        asyncio.run(ask(port))
    finally:
        server.terminate()


if __name__ == "__main__":
    main()
