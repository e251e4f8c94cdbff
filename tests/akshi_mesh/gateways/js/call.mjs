// A2A's own client for JavaScript sends each [URL, content] pair, without and with streaming.
// Prints the content of the first part of each answer, as a line of JSON.
import { ClientFactory, JsonRpcTransportFactory } from "@a2a-js/sdk/client";

const [token, calls] = process.argv.slice(2);

const fetchImpl = (address, options = {}) => {
  const headers = new Headers(options.headers);
  headers.set("authorization", `Bearer ${token}`);
  return fetch(address, { ...options, headers });
};
const factory = new ClientFactory({ transports: [new JsonRpcTransportFactory({ fetchImpl })] });

for (const [url, value] of JSON.parse(calls)) {
  const client = await factory.createFromUrl(url);
  const content = { $case: typeof value === "string" ? "text" : "data", value };
  const request = () => ({
    message: { messageId: crypto.randomUUID(), role: 1, parts: [{ content }] },
  });
  const results = [await client.sendMessage(request())];
  for await (const event of client.sendMessageStream(request())) results.push(event.payload.value);
  for (const result of results) {
    const artifact = result.artifact ?? result.artifacts?.[0];
    if (artifact) console.log(JSON.stringify(artifact.parts[0].content.value));
  }
}
