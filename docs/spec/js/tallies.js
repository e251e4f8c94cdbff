// A second implementation of ../tallies.md, written from that page. It shares no code with the node.
//
// `tallyOf` takes a description of what one node stores, as in tests/vectors/tallies.json, and
// returns its rows and its tally message. `readMessage` parses the messages that the page defines.
import { hex } from "@scure/base";
import { encode } from "cborg";
import { chunks, fields, isBytes, isText, isUint, join, need, rootOf, sha256, strict } from "./verify.js";

const PLACES_MAX = 1024;
const ROWS_MAX = 256;
const AUTHORS_MAX = 256;
const NUMBER_MAX = 2 ** 40;
const [READ_ONLY, TRIMMED, OWN_WRITERS] = [1, 2, 4];

function eightBytes(number) {
  const data = Buffer.alloc(8);
  data.writeBigUInt64BE(BigInt(number));
  return data;
}

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const isIn = (spans, index) => spans.some(([start, stop]) => start <= index && index < stop);

// ---- §2, "Fingerprints"

/** The indexes of a log's hidden entries, in ascending order. */
function hiddenIn(log, isTrimmed) {
  const isHidden = (index) => {
    if (index >= (log.hidden_from ?? Infinity)) return true;
    if (isIn(log.holes, index)) return !isTrimmed || isIn(log.erased, index);
    return isIn(log.erased, index) || isIn(log.withheld, index);
  };
  const hidden = [...Array(log.size).keys()].filter(isHidden);
  return isTrimmed ? hidden.slice(0, PLACES_MAX) : hidden;
}

/** journal.md §4: the tag of the row that the log had when it was `size` entries long. */
function tagOf({ leaves, previous }, size) {
  const root = rootOf(leaves.slice(0, size).map((leaf) => hex.decode(leaf)));
  if (!previous) return root.subarray(0, 8);
  return sha256(root, hex.decode(previous.epoch), eightBytes(previous.size), hex.decode(previous.root)).subarray(0, 8);
}

function fingerprintOf(log, isTrimmed) {
  let hidden = hiddenIn(log, isTrimmed);
  let [end, tag] = [0, []];
  if (log.is_compared) {
    if (hidden.length === 0) return 0n;
  } else {
    for (end = log.size; end > 0 && hidden.at(-1) === end - 1; end--) hidden.pop();
    if (end === 0) return 0n;
    if (!isTrimmed) tag = tagOf(log, end);
  }
  const places = hidden.slice(0, PLACES_MAX).map(eightBytes);
  return sha256(hex.decode(log.id), eightBytes(end), eightBytes(hidden.length), ...places, tag).readBigUInt64BE();
}

// ---- §3, "Messages"

function rowOf(logs, isTrimmed) {
  const total = logs.reduce((total, log) => total + fingerprintOf(log, isTrimmed), 0n);
  const isForked = logs.some((log) => log.hidden_from !== null);
  const hasErasedEntry = (log) => [...Array(log.size).keys()].some((index) => isIn(log.erased, index) && (isTrimmed || !isIn(log.holes, index)));
  return {
    journal: logs[0].journal,
    node: logs[0].node,
    left_out: Math.min(NUMBER_MAX, sum(logs.map((log) => (log.is_compared ? 0 : log.size)))),
    hidden: Math.min(NUMBER_MAX, sum(logs.map((log) => hiddenIn(log, isTrimmed).length))),
    fingerprint: hex.encode(eightBytes(BigInt.asUintN(64, total))),
    cause: isForked ? 2 : Number(logs.some(hasErasedEntry)),
  };
}

function hashOf(rows) {
  if (rows.length === 0) return undefined;
  const parts = rows.map(({ journal, node, fingerprint }) => join(journal, [0], hex.decode(node), hex.decode(fingerprint)));
  return sha256(...parts).subarray(0, 8);
}

/** The tally of a node that stores `logs`, on a link on which the journals in `trimmed` have that mark. */
export function tallyOf({ logs, trimmed }) {
  const authors = Map.groupBy(logs, authorOf);
  const rows = [...authors.keys()]
    .sort()
    .map((author) => authors.get(author))
    .map((logs) => rowOf(logs, trimmed.includes(logs[0].journal)))
    .filter(({ fingerprint }) => BigInt(`0x${fingerprint}`) !== 0n);
  const listed = rows.slice(0, ROWS_MAX).map((row) => [row.journal, hex.decode(row.node), row.left_out, row.hidden, hex.decode(row.fingerprint), row.cause]);
  const message = [[0, 15], [1, listed], [2, hashOf(rows)], [3, hashOf(rows.slice(ROWS_MAX))]];
  return { rows, message: hex.encode(encode(new Map(message.filter(([, value]) => value !== undefined)))) };
}

const MALFORMED = "a malformed message";
const isJournal = (v) => isText(v) && /^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}$/.test(v);
const areJournals = (v) => Array.isArray(v) && v.length <= 128 && v.every(isJournal);
const authorOf = ({ journal, node }) => `${journal}\0${node}`; // the zero byte sorts a name before its extensions
const areAuthors = (v) => isBytes(v) && v.length > 0 && v.length % 33 === 0 && v.length <= 33 * AUTHORS_MAX;
const isHash = (v) => isBytes(v, 8);
const isCount = (v) => isUint(v) && v <= NUMBER_MAX;
const hexOrNull = (data) => (data === undefined ? null : hex.encode(data));

function readNames(data) {
  const tests = { 0: isUint, 1: areJournals, 2: areJournals, 3: areJournals, 4: areJournals, 5: (v) => isBytes(v), 6: areAuthors, 7: areAuthors };
  const { 1: names, 5: marks, 6: permits = [], 7: writers = [] } = fields(data, MALFORMED, tests, [2, 3, 4, 5, 6, 7]);
  need(marks === undefined || (marks.length > 0 && marks.length === names.length), MALFORMED);
  const marked = (bit) => names.filter((_, index) => marks?.[index] & bit);
  const authors = (list) => chunks(list, 33).map((author) => {
    need(author[0] < names.length, MALFORMED);
    return [names[author[0]], hex.encode(author.subarray(1))];
  });
  return { names, read_only: marked(READ_ONLY), trimmed: marked(TRIMMED), own_writers: marked(OWN_WRITERS), permits: authors(permits), writers: authors(writers) };
}

function readDigest(data) {
  const tests = { 0: isUint, 1: (v) => isBytes(v, 32), 2: (v) => v === true, 3: (v) => isHash(v) || isBytes(v, 0), 4: (v) => v === true };
  return { hash: hexOrNull(fields(data, MALFORMED, tests, [2, 3, 4])[3]) };
}

function readAskTally(data) {
  fields(data, MALFORMED, { 0: isUint });
  return {};
}

function readTally(data) {
  const items = [isJournal, (v) => isBytes(v, 32), isCount, isCount, isHash, (v) => isUint(v) && v <= 2];
  const isRow = (v) => Array.isArray(v) && v.length === items.length && items.every((test, n) => test(v[n]));
  const tests = { 0: isUint, 1: (v) => Array.isArray(v) && v.length <= ROWS_MAX && v.every(isRow), 2: isHash, 3: isHash };
  const { 1: listed, 2: hash, 3: rest } = fields(data, MALFORMED, tests, [2, 3]);
  const rows = listed.map(([journal, node, left_out, hidden, fingerprint, cause]) => (
    { journal, node: hex.encode(node), left_out, hidden, fingerprint: hex.encode(fingerprint), cause }
  ));
  need(rows.every((row, n) => n === 0 || authorOf(rows[n - 1]) < authorOf(row)), MALFORMED);
  return { rows, hash: hexOrNull(hash), rest: hexOrNull(rest) };
}

const READERS = new Map([[0, readNames], [1, readDigest], [14, readAskTally], [15, readTally]]);

/** Return what a names, digest, ask tally or tally message says about tallies. */
export function readMessage(data) {
  need(data.length <= 61_440, MALFORMED);
  const message = strict(data, MALFORMED);
  need(message instanceof Map && READERS.has(message.get(0)), MALFORMED);
  return READERS.get(message.get(0))(data);
}
