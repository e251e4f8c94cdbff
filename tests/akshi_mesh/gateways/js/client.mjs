// A2A's own client for JavaScript, unchanged, asks tests/agents/mirror.py over both bindings.
// Prints the id of each task about which it wants a push notification.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { TaskState } from "@a2a-js/sdk";
import {
  ClientFactory,
  DefaultAgentCardResolver,
  JsonRpcTransportFactory,
  RestTransportFactory,
} from "@a2a-js/sdk/client";

const [url, token, receiver] = process.argv.slice(2);

const fetchImpl = (address, options = {}) => {
  const headers = new Headers(options.headers);
  headers.set("authorization", `Bearer ${token}`);
  return fetch(address, { ...options, headers });
};

const message = (value, $case = "text") => ({
  message: { messageId: crypto.randomUUID(), role: 1, parts: [{ content: { $case, value } }] },
});
const next = async (events) => (await events.next()).value.payload.value;
const rest = (events) => Array.fromAsync(events, (event) => event.payload.value);

for (const Transport of [JsonRpcTransportFactory, RestTransportFactory]) {
  const factory = new ClientFactory({
    transports: [new Transport({ fetchImpl })],
    cardResolver: new DefaultAgentCardResolver({ fetchImpl }),
  });
  const client = await factory.createFromUrl(`${url}/`, ".well-known/agent-card.json");

  const file = randomBytes(300_000);
  const task = await client.sendMessage(message(file, "raw"));
  const got = await fetchImpl(task.artifacts[0].parts[0].content.value);
  assert.ok(file.reverse().equals(Buffer.from(await got.arrayBuffer())));

  // The first task occupies the agent until it is cancelled, so the second one waits.
  const first = client.sendMessageStream(message("wait"));
  const waiting = await next(first);
  while (!(await next(first)).status.message);
  const drop = new AbortController();
  const { id } = await next(client.sendMessageStream(message("second"), { signal: drop.signal }));
  drop.abort();
  const resumed = client.resubscribeTask({ id });
  assert.equal((await next(resumed)).id, id);
  await client.createTaskPushNotificationConfig({ taskId: id, id: "mine", url: receiver });
  await client.cancelTask({ id: waiting.id });
  assert.equal((await rest(first)).at(-1).status.state, TaskState.TASK_STATE_CANCELED);
  const [{ artifact }, { status }] = (await rest(resumed)).slice(-2);
  assert.equal(artifact.parts[0].content.value, "second");
  assert.equal(status.state, TaskState.TASK_STATE_COMPLETED);
  console.log(id);
}
