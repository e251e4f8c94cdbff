// A second implementation of what a node signs. It follows ../envelope.md, ../journal.md,
// ../tasks.md, ../fleet.md and ../audit.md, and shares no code with the node. tallies.js does the
// same for ../tallies.md.
//
//   node verify.js envelope FILE [--network NAME] [--me DID] [--now MS]
//   node verify.js checkpoint FILE [ENTRY_FILE ...] [--network NAME]
//   node verify.js receipt RESULT_FILE RECEIPT_FILE [--network NAME]
//   node verify.js membership FILE --did FLEET --me MEMBER [--network NAME] [--now MS]
//   node verify.js revocations FILE --did FLEET [--network NAME] [--now MS]
//   node verify.js bundle FILE --did DID --program SHA256
//
// It prints what it has verified as JSON, or `NOT VERIFIED` and the reason with exit code 5.
import { createHash } from "node:crypto";
import { readFileSync, realpathSync } from "node:fs";
import { parseArgs } from "node:util";
import { base58, base64, hex } from "@scure/base";
import { decode, encode } from "cborg";
import sodium from "libsodium-wrappers";
import { entriesSync } from "tar";

await sodium.ready;

export class Refused extends Error {}

export function need(claim, why) {
  if (!claim) throw new Refused(why);
}

/** Run a library's parser, and turn its complaint into a refusal. */
function parsed(why, parse) {
  try {
    return parse();
  } catch (error) {
    throw error instanceof Refused ? error : new Refused(why);
  }
}

export const join = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
export const sha256 = (...parts) => createHash("sha256").update(join(...parts)).digest();
const same = (a, b) => a instanceof Uint8Array && b instanceof Uint8Array && !Buffer.compare(a, b);
export const isBytes = (value, n) => value instanceof Uint8Array && (n === undefined || value.length === n);
export const isUint = (value) => (Number.isSafeInteger(value) || typeof value === "bigint") && value >= 0;
export const isText = (value, max = Infinity) => typeof value === "string" && [...value].length <= max;
const isSigned = (signature, message, key) => sodium.crypto_sign_verify_detached(signature, message, key);
const didOf = (key) => `did:key:z${base58.encode(join([0xed, 0x01], key))}`;

function keyOf(did) {
  const key = parsed("not a did:key", () => base58.decode(did.slice("did:key:z".length)).slice(2));
  need(isBytes(key, 32) && didOf(key) === did, "not a did:key");
  return key;
}

// ---- envelope.md, "Strict CBOR"

export function strict(data, why) {
  let values = 0;
  function look(value, depth) {
    need(++values <= 2048 && depth <= 16, why);
    if (value instanceof Map) {
      const keys = [...value.keys()];
      need(keys.every(isUint) || keys.every((key) => isText(key)), why);
      [...value].flat().forEach((inner) => look(inner, depth + 1));
    } else if (Array.isArray(value)) value.forEach((inner) => look(inner, depth + 1));
    else need(value !== undefined && (typeof value !== "number" || Number.isSafeInteger(value)), why);
  }
  const value = parsed(why, () => decode(data, { useMaps: true }));
  look(value, 0);
  need(same(encode(value), data), why);
  return value;
}

/** Read a map whose keys are those of `tests`. The keys in `optional` may be absent. */
export function fields(data, why, tests, optional = []) {
  const map = strict(data, why);
  need(map instanceof Map && [...map.keys()].every((key) => isUint(key) && key in tests), why);
  for (const key of Object.keys(tests).map(Number)) {
    need(map.has(key) ? tests[key](map.get(key)) : optional.includes(key), why);
  }
  return Object.fromEntries(map);
}

// ---- envelope.md

const [MUST, MAY, NEVER] = [(has) => has, () => true, (has) => !has];
const HOUR = 3_600_000;
// kind: [audience, topic, expires, in reply to, the longest life]
const KINDS = new Map(Object.entries({
  task: [MUST, NEVER, MUST, MAY, 30 * 24 * HOUR],
  receipt: [MUST, NEVER, MAY, MAY],
  progress: [MUST, NEVER, MAY, MUST],
  result: [MUST, NEVER, MAY, MUST],
  cancel: [MUST, NEVER, MAY, MUST],
  question: [MUST, NEVER, MAY, MUST],
  reply: [MUST, NEVER, MAY, MUST],
  piece: [MUST, NEVER, MAY, MUST],
  checkpoint: [MAY, MAY, MAY, MAY],
  attestation: [MAY, MAY, MUST, MAY],
  revocation: [MAY, MAY, NEVER, MAY],
  address: [NEVER, MAY, MUST, MAY, 7 * 24 * HOUR],
  grant: [MUST, NEVER, MUST, MAY, 24 * HOUR],
  registrar: [MUST, NEVER, MAY, MAY],
  member: [MUST, NEVER, MUST, MUST, 7 * 24 * HOUR],
  "revoked-members": [MAY, MAY, NEVER, MUST],
  reconcile: [MUST, NEVER, MUST, MAY, HOUR],
  reconciled: [MUST, NEVER, MAY, MUST],
  "approval-request": [MUST, NEVER, MUST, MAY, 25 * HOUR],
  approval: [MUST, NEVER, MUST, MAY, 25 * HOUR],
}));

/** Steps 1 to 7. Without `me` and `now`, the reader is an auditor and leaves out 6 and 7. */
export function openEnvelope(data, { network = "akshi", me, now } = {}) {
  const bad = "MalformedEnvelope";
  need(data.length <= 61_440 && data[0] === 0xd2, bad);
  const parts = strict(data.subarray(1), bad);
  need(Array.isArray(parts) && parts.length === 4, bad);
  const [head, unprotected, payload, signature] = parts;
  need(unprotected instanceof Map && unprotected.size === 0, bad);
  need(isBytes(head) && isBytes(payload) && isBytes(signature, 64), bad);

  const { 3: type, 4: author } = fields(head, bad, { 1: (v) => v === -8, 3: isText, 4: (v) => isBytes(v, 32) });
  const kind = /^application\/akshi-(.*)\+cbor$/.exec(type)?.[1];
  need(KINDS.has(kind), "UnknownKind");

  const signed = encode(["Signature1", head, encode(["akshi-mesh/envelope", 1, network]), payload]);
  need(isSigned(signature, signed, author), "BadSignature");

  const { 2: audience, 3: topic, 4: issued, 5: expires, 6: replyTo, 7: body } = fields(payload, bad, {
    1: (v) => isBytes(v, 16),
    2: (v) => isBytes(v, 32),
    3: (v) => isText(v) && v !== "" && Buffer.byteLength(v) <= 255,
    4: isUint,
    5: isUint,
    6: (v) => isBytes(v, 32),
    7: (v) => isBytes(v),
  }, [2, 3, 5, 6]);
  const rules = KINDS.get(kind);
  need([audience, topic, expires, replyTo].every((value, n) => rules[n](value !== undefined)), bad);
  need(!(audience && topic), bad);
  const life = expires === undefined ? 1 : BigInt(expires) - BigInt(issued);
  need(life > 0 && life <= (rules[4] ?? Infinity), bad);

  need(!me || !audience || same(audience, keyOf(me)), "WrongAudience");
  if (now !== undefined && kind !== "revocation") {
    need(expires === undefined || expires > now, "Expired");
    need(issued <= now + 5 * 60_000, "FromTheFuture");
  }
  return { kind, id: sha256([0], signed), author, audience, topic, expires, replyTo, body };
}

// ---- fleet.md §1 and §2

const isName = (v) => isText(v) && /^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}$/.test(v) && v !== "self";
const isRising = (texts) => texts.every((text, n) => n === 0 || texts[n - 1] < text);
const areTags = (form) => (v) => Array.isArray(v) && v.length <= 16 && v.every((tag) => isText(tag) && form.test(tag)) && isRising(v);
const keysIn = (data) => chunks(Buffer.from(data), 32);
const areKeys = (most) => (v) => isBytes(v) && v.length % 32 === 0 && v.length <= 32 * most && isRising(keysIn(v).map(hex.encode));

function openChain(data, kind, bytesMax, { network, did, now }) {
  const bad = "a malformed chain";
  need(data.length <= bytesMax, bad);
  const parts = strict(data, bad);
  need(Array.isArray(parts) && parts.length === 2 && parts.every((part) => isBytes(part)), bad);
  const [appointment, signed] = parts.map((part) => openEnvelope(part, { network }));
  need(appointment.kind === "registrar" && signed.kind === kind, bad);
  need(same(appointment.author, keyOf(did)), "it is of another fleet");
  need(same(appointment.audience, signed.author) && same(signed.replyTo, appointment.id), "it is not of this appointment");
  need(now === undefined || (appointment.expires ?? Infinity) > now, "Expired");
  const { 2: patterns } = fields(appointment.body, bad, { 1: isName, 2: areTags(/^[a-z0-9*][a-z0-9_*-]{0,31}$/) });
  return { parts, appointment, patterns, signed };
}

/** Verify that the fleet `did` has admitted the node `me`. It may have revoked it since. */
export function verifyMembership(data, options) {
  const { parts, appointment, patterns, signed } = openChain(data, "member", 2048, options);
  const tests = { 1: isName, 2: areTags(/^[a-z0-9][a-z0-9_-]{0,31}$/), 3: (v) => isBytes(v, 32) };
  const { 1: name, 2: tags } = fields(signed.body, "a malformed membership", tests, [3]);
  need(tags.every((tag) => patterns.some((pattern) => matches(pattern, tag))), "its registrar may not give a tag");
  need(signed.expires <= (appointment.expires ?? Infinity), "it outlives its appointment");
  openEnvelope(parts[0], { ...options, me: undefined });
  openEnvelope(parts[1], options);
  return { name, tags };
}

function matches(pattern, tag) {
  const pieces = pattern.split("*");
  if (pieces.length === 1) return pattern === tag;
  let at = pieces[0].length;
  const fits = (piece) => (at = tag.indexOf(piece, at)) >= 0 && (at += piece.length) >= 0;
  return tag.startsWith(pieces[0]) && pieces.slice(1, -1).every(fits) && tag.slice(at).endsWith(pieces.at(-1));
}

/** Verify a list of the members that the fleet `did` has revoked. */
export function verifyRevocations(data, options) {
  const { signed } = openChain(data, "revoked-members", 61_440, options);
  need(signed.audience === undefined, "a list is for everybody");
  const tests = { 1: (v) => Number.isSafeInteger(v) && v > 0, 2: areKeys(1600), 3: areKeys(128) };
  const { 1: number, 2: keys } = fields(signed.body, "a malformed list", tests);
  return { number, keys: keysIn(keys).map(didOf) };
}

// ---- RFC 6962 §2.1

const leafOf = (data) => sha256([0], data);
const split = (n) => 2 ** Math.ceil(Math.log2(n) - 1);

export function rootOf(leaves) {
  if (leaves.length <= 1) return leaves[0] ?? sha256();
  const k = split(leaves.length);
  return sha256([1], rootOf(leaves.slice(0, k)), rootOf(leaves.slice(k)));
}

function rootByPath(leaf, index, size, path) {
  need(size === 1 ? path.length === 0 : path.length > 0, "a proof has the wrong length");
  if (size === 1) return leaf;
  const [k, below, top] = [split(size), path.slice(0, -1), path.at(-1)];
  return index < k
    ? sha256([1], rootByPath(leaf, index, k, below), top)
    : sha256([1], top, rootByPath(leaf, index - k, size - k, below));
}

// ---- journal.md §2 and §3

/** Verify that the checkpoint `data` signs exactly `entries`: the log from its beginning. */
export function verifyCheckpoint(data, entries, { network } = {}) {
  const { kind, author, audience, topic, expires, replyTo, body } = openEnvelope(data, { network });
  need(kind === "checkpoint" && [audience, topic, expires, replyTo].every((v) => v === undefined), "not a checkpoint");
  const { 1: journal, 2: epoch, 3: size, 4: root } = fields(body, "a malformed checkpoint", {
    1: (v) => isText(v) && /^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}(\/erasures)?$/.test(v),
    2: (v) => isBytes(v, 16),
    3: (v) => isUint(v) && v > 0,
    4: (v) => isBytes(v, 32),
    5: (v) => Array.isArray(v) && v.length === 3 && isBytes(v[0], 16) && isUint(v[1]) && isBytes(v[2], 32),
  }, [5]);
  need(size === entries.length && same(root, rootOf(entries.map(leafOf))), "the entries are not the signed ones");
  const texts = entries.map((entry) => {
    need(entry.length <= 16_384, "an entry is too long");
    return fields(entry, "a malformed entry", {
      1: (v) => isUint(v) && v < 2n ** 63n,
      2: (v) => isBytes(v, 16),
      3: (v) => isText(v, 512),
      4: (v) => isText(v, 128),
      5: (v) => isText(v),
      6: (v) => isBytes(v, 32),
    }, [6])[5];
  });
  const log = sha256(encode(["akshi-mesh/log", journal, author, epoch])).subarray(0, 16);
  return { journal, author: didOf(author), log: hex.encode(log), texts };
}

// ---- audit.md, "Two-sided receipts", and tasks.md, "Envelopes"

/** Verify that one node signed a result, and that the node it was for signed for having it. */
export function verifyReceipt(resultData, receiptData, { network } = {}) {
  const [result, receipt] = [resultData, receiptData].map((data) => openEnvelope(data, { network }));
  need(result.kind === "result" && receipt.kind === "receipt", "not a result and a receipt");
  need(same(result.audience, receipt.author) && same(receipt.audience, result.author), "not between the same two nodes");
  const isLine = (v) => Array.isArray(v) && v.length === 3 && isBytes(v[0], 32) && isUint(v[1]) && v[1] <= 7 && isText(v[2], 300);
  const { 1: lines } = fields(receipt.body, "a malformed receipt", { 1: (v) => Array.isArray(v) && v.length <= 128 && v.every(isLine) });
  need(lines.some(([id, disposition]) => same(id, result.id) && disposition === 2), "the receipt does not confirm the result");
  return {
    task: hex.encode(result.replyTo),
    asked: didOf(receipt.author),
    did: didOf(result.author),
    answer: hex.encode(sha256(result.body)),
    result: hex.encode(result.id),
    receipt: hex.encode(receipt.id),
  };
}

// ---- audit.md, "Checkpoints" and "Export"

const readme = (did, key) => `The audit log of ${did}, signed by it.

    python verify_audit.py --did ${did} THIS-FILE

Take verify_audit.py from a release of akshi-node, not from in here: it would vouch for itself.
And ask the owner for the DID, not this file. You need Python 3.11 and PyNaCl. The key as tools
for transparency logs want it:

    ${key}
`;

/** The files of a bundle. Each is taken once, and in the end none may be left. */
class Files extends Map {
  constructor(path) {
    super();
    const archive = readFileSync(path);
    parsed("not a .tar.gz", () => {
      for (const entry of entriesSync(archive, { strict: true })) {
        need(entry.type === "File" && !this.has(entry.path), "something is not a file, or is there twice");
        this.set(entry.path, Buffer.from(entry.bytes()));
      }
    });
  }

  take(name) {
    need(this.has(name), `${name} is missing`);
    const data = this.get(name);
    this.delete(name);
    return data;
  }
}

function openNote(note, origin, key, keyId) {
  const [, text, name, size, root, signer, signature] =
    /^((.*)\n(0|[1-9][0-9]{0,14})\n(.*)\n)\n— (.*) (.*)\n$/.exec(note.toString()) ?? [];
  need(name === origin && signer === origin, "the checkpoint is not one of this DID");
  const signed = parsed("a malformed checkpoint", () => base64.decode(signature));
  need(signed.length === 68 && same(signed.subarray(0, 4), keyId), "the checkpoint names another key");
  need(isSigned(signed.subarray(4), Buffer.from(text), key), "the checkpoint has a wrong signature");
  return { size: Number(size), root: parsed("a malformed checkpoint", () => base64.decode(root)) };
}

function openRecord(entry, leaf) {
  need(same(leafOf(entry), leaf), "a record does not have its leaf hash");
  const record = strict(entry.subarray(16), "a malformed record");
  need(record instanceof Map && isBytes(record.get(5)), "a malformed record");
  return { event: record.get(2), task: hex.encode(record.get(5)), facts: Object.fromEntries(record.get(13) ?? []) };
}

function tileName(folder, n, width) {
  const groups = String(n).padStart(3 * Math.ceil(String(n).length / 3), "0").match(/.../g);
  const path = groups.map((group, at) => (at < groups.length - 1 ? `x${group}` : group)).join("/");
  return `tile/${folder}/${path}${width < 256 ? `.p/${width}` : ""}`;
}

export const chunks = (items, n) => Array.from({ length: Math.ceil(items.length / n) }, (_, at) => items.slice(at * n, (at + 1) * n));

function entriesOf(data, width) {
  const entries = [];
  for (let at = 0; at < data.length; at += 2 + entries.at(-1).length) {
    need(at + 2 <= data.length && at + 2 + data.readUInt16BE(at) <= data.length, "entries are cut off");
    entries.push(data.subarray(at + 2, at + 2 + data.readUInt16BE(at)));
  }
  need(entries.length === width, "a tile has the wrong number of entries");
  return entries;
}

function hashesOf(files, level, n, count) {
  const width = Math.min(256, count - n * 256);
  const tile = files.take(tileName(level, n, width));
  need(tile.length === 32 * width, "a tile has the wrong length");
  return chunks(tile, 32);
}

const tileNumbers = (count) => Array.from({ length: Math.ceil(count / 256) }, (_, n) => n);

/** The hashes of level 1, once each level above follows from the one below. */
function levelOne(files, size) {
  const levels = [];
  for (let count = Math.floor(size / 256); count > 0; count = Math.floor(count / 256)) {
    const hashes = tileNumbers(count).flatMap((n) => hashesOf(files, levels.length + 1, n, count));
    const below = levels.at(-1);
    need(!below || hashes.every((hash, n) => same(hash, rootOf(below.slice(n * 256, (n + 1) * 256)))), "a tile does not follow from those below");
    levels.push(hashes);
  }
  return levels[0] ?? [];
}

function recordsOfTiles(files, { size, root }) {
  const [tops, records] = [levelOne(files, size), []];
  let [lastWithoutLeaf, lastWithoutEntry] = [0, 0];
  for (const n of tileNumbers(size)) {
    if (tops[n] && !files.has(tileName(0, n, 256))) {
      lastWithoutLeaf = (n + 1) * 256;
      continue;
    }
    const leaves = hashesOf(files, 0, n, size);
    need(same((tops[n] ??= rootOf(leaves)), rootOf(leaves)), "a tile does not follow from those below");
    const name = ["entries", "remaining"].map((folder) => tileName(folder, n, leaves.length)).find((name) => files.has(name));
    const entries = name ? entriesOf(files.take(name), leaves.length) : [];
    leaves.forEach((leaf, at) => {
      if (entries[at]?.length) records.push(openRecord(entries[at], leaf));
      else lastWithoutEntry = n * 256 + at + 1;
    });
  }
  need(same(rootOf(tops), root), "the tiles do not have the signed root");
  const { subject = "0-0", dropped = 0 } = records.findLast(({ event }) => event === "pruned")?.facts ?? {};
  need(lastWithoutEntry <= Number(subject.split("-")[1]), "a record is missing that was not pruned");
  need(lastWithoutLeaf <= Number(dropped), "a tile is missing that was not removed");
  return records;
}

function recordsOfTask(files, { size, root }) {
  const bad = "records.json is malformed";
  const text = files.take("records.json").toString();
  const rows = parsed(bad, () => JSON.parse(text).map(({ seq, entry, leaf, proof }) => ({ seq, entry, leaf, proof })));
  need(rows.length > 0 && JSON.stringify(rows, null, 1) === text, bad);
  return rows.map(({ seq, entry, leaf, proof }, at) => {
    need(Number.isInteger(seq) && seq > (rows[at - 1]?.seq ?? 0) && seq <= size, bad);
    const [data, hash, ...path] = parsed(bad, () => [entry, leaf, ...proof].map((part) => base64.decode(part)));
    need(path.every((step) => isBytes(step, 32)), bad);
    need(same(rootByPath(hash, seq - 1, size, path), root), "a record is not in the signed log");
    return openRecord(data, hash);
  });
}

function checkEvidence(files, records, did) {
  const network = files.take("evidence/network").toString();
  const held = {};
  for (const [part, ...kinds] of [["result", "result"], ["receipt", "receipt"], ["other", "result", "reconciled"]]) {
    if (!files.has(`evidence/${part}.cbor`)) continue;
    held[part] = files.take(`evidence/${part}.cbor`);
    const { kind, id, author, replyTo } = openEnvelope(held[part], { network });
    const isNamed = ({ task, facts }) => {
      const isOurs = facts.role === { result: "did", receipt: "asked" }[part];
      return facts[part] === hex.encode(part === "other" ? sha256(held[part]) : id) &&
        didOf(author) === (isOurs ? did : facts.peer) &&
        (kind !== "result" || task === hex.encode(replyTo));
    };
    need(kinds.includes(kind) && records.some(isNamed), `no record names evidence/${part}.cbor`);
  }
  if (held.result && held.receipt) verifyReceipt(held.result, held.receipt, { network });
  return Object.keys(held);
}

/** Verify a bundle of the node `did`. `program` is the SHA-256 of a known verify_audit.py. */
export function verifyBundle(path, { did, program }) {
  const key = keyOf(did);
  const files = new Files(path);
  const origin = `akshi.log/${did.slice("did:key:".length)}`;
  const keyId = sha256(origin, [0x0a, 0x01], key).subarray(0, 4);
  const keyText = `${origin}+${hex.encode(keyId)}+${base64.encode(join([0x01], key))}`;
  const checkpoint = openNote(files.take("checkpoint"), origin, key, keyId);
  need(same(files.take("did.json"), join(JSON.stringify({ did, key: keyText }, null, 1))), "did.json does not follow from the key");
  need(same(files.take("README.txt"), join(readme(did, keyText))), "README.txt does not follow from the key");
  need(hex.encode(sha256(files.take("verify_audit.py"))) === program, "verify_audit.py is not the known one");
  const isOfTask = files.has("records.json");
  const records = (isOfTask ? recordsOfTask : recordsOfTiles)(files, checkpoint);
  const evidence = isOfTask && files.has("evidence/network") ? checkEvidence(files, records, did) : [];
  need(files.size === 0, "a file does not belong into the bundle");
  return { size: checkpoint.size, root: hex.encode(checkpoint.root), events: records.map(({ event }) => event), evidence };
}

// ---- the command

export function run(args) {
  const options = Object.fromEntries(["network", "me", "now", "did", "program"].map((name) => [name, { type: "string" }]));
  const { values, positionals: [what, ...paths] } = parseArgs({ args, options, allowPositionals: true });
  if (what === "bundle" && paths.length === 1 && values.did && values.program) return verifyBundle(paths[0], values);
  const [first, ...more] = paths.map((path) => readFileSync(path));
  if (what === "checkpoint" && first) return verifyCheckpoint(first, more, values);
  if (what === "receipt" && more.length === 1) return verifyReceipt(first, more[0], values);
  const timed = { ...values, now: values.now && Number(values.now) };
  if (what === "membership" && first && values.did && values.me) return verifyMembership(first, timed);
  if (what === "revocations" && first && values.did) return verifyRevocations(first, timed);
  if (what !== "envelope" || paths.length !== 1) throw new Error("the first lines of verify.js show how to call it");
  const { kind, id, author } = openEnvelope(first, timed);
  return { kind, id: hex.encode(id), author: didOf(author) };
}

if (process.argv[1] && realpathSync(process.argv[1]) === import.meta.filename) {
  try {
    console.log(JSON.stringify(run(process.argv.slice(2))));
  } catch (error) {
    console.error(`${error instanceof Refused ? "NOT VERIFIED" : "error"}: ${error.message}`);
    process.exitCode = error instanceof Refused ? 5 : 2;
  }
}
