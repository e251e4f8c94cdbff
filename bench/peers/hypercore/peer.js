// One side of the Hypercore baseline in bench/journals.py. It prints one JSON object.
//
//   peer.js write DIRECTORY TEXTS MEASURED   append the lines of TEXTS, and serve them until stdin ends
//   peer.js fetch DIRECTORY PORT KEY COUNT   download COUNT blocks, and compact the storage
//
// It runs in the directory where Hypercore is installed, and uses only a loopback TCP socket.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { connect, createServer } from "node:net";

const Hypercore = createRequire(`${process.cwd()}/`)("hypercore");
const BATCH = 100;

/** Return the CPU seconds that all threads of this process use during `work`. */
async function cpuSeconds(work) {
  const before = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1e6;
}

async function append(core, blocks) {
  for (let first = 0; first < blocks.length; first += BATCH) {
    await core.append(blocks.slice(first, first + BATCH));
  }
}

function replicate(core, socket, isInitiator) {
  socket.setNoDelay(true).on("error", () => {});
  socket.pipe(core.replicate(isInitiator).on("error", () => {})).pipe(socket);
}

async function write(directory, texts, measured) {
  const blocks = readFileSync(texts, "utf8").split("\n").map((text) => Buffer.from(text));
  const core = new Hypercore(directory);
  await core.ready();
  const cpu_s = await cpuSeconds(() => append(core, blocks.slice(0, Number(measured))));
  await append(core, blocks.slice(Number(measured)));
  const server = createServer((socket) => replicate(core, socket, false)).listen(0, "127.0.0.1");
  await once(server, "listening");
  console.log(JSON.stringify({ cpu_s, port: server.address().port, key: core.key.toString("hex") }));
  await once(process.stdin.resume(), "end");
  await core.close();
}

async function fetch(directory, port, key, count) {
  const core = new Hypercore(directory, Buffer.from(key, "hex"));
  await core.ready();
  const cpu_s = await cpuSeconds(() => {
    replicate(core, connect(Number(port), "127.0.0.1"), true);
    return core.download({ start: 0, end: Number(count) }).done();
  });
  if (core.contiguousLength !== Number(count)) throw new Error("blocks are missing");
  await core.compact();
  await core.close();
  console.log(JSON.stringify({ cpu_s }));
}

const [role, ...rest] = process.argv.slice(2);
await { write, fetch }[role](...rest);
process.exit(0);
