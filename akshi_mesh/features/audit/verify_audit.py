"""Verify an exported audit log. Requires only Python 3.11 and PyNaCl.

    python verify_audit.py [--did did:key:z6Mk…] [--checkpoint FILE] DIRECTORY-OR-BUNDLE

Get this script from a release, because the copy inside a bundle could be tampered with. Pass the
DID that the log's owner gave you out of band; without it, the script cannot confirm whose log this
is. If you saved a checkpoint earlier, pass it to prove that no older record has changed since.
Format: c2sp.org/tlog-tiles, tlog-checkpoint and signed-note; docs/spec/audit.md describes the
records.

To review this script, start at `verify`. It checks the signed checkpoint, and then a whole log with
`check_hashes` and `check_entries`, or selected records with `check_selection` and `check_evidence`.
`check_forks` is for the fork proofs of journals.
"""

import argparse
import base64
import gzip
import hashlib
import itertools
import json
import re
import sys
import tarfile
import zlib
from pathlib import Path
from typing import Any, NamedTuple

from nacl.exceptions import BadSignatureError
from nacl.signing import VerifyKey

BASE58_DIGITS = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
WIDTH = 256  # hashes or entries in a full tile
SALT_BYTES = 16  # an entry is a salt, followed by a CBOR record
BYTES_MAX = 1 << 30  # unpacked size of a bundle
FILES_MAX = 1 << 16
QUOTED_CHARS = 40

UNSIGNED, NEGATIVE, BYTES, TEXT, ARRAY, MAP = range(6)  # CBOR's major types (RFC 8949 §3.1)
# The formats are CBOR maps with integer keys. An audit record (docs/spec/audit.md):
RECORD_EVENT = 2
RECORD_TASK_ID = 5
RECORD_FACTS = 13
# An envelope's protected header and payload (docs/spec/envelope.md):
HEADER_CONTENT_TYPE = 3
HEADER_AUTHOR = 4
PAYLOAD_IN_REPLY_TO = 6
PAYLOAD_BODY = 7
# A receipt has lines of [envelope ID, disposition, reason] (docs/spec/tasks.md):
RECEIPT_LINES = 1
DISPOSITION_DONE = 2
# A journal's checkpoint, or "head", and a fork proof with its two forms (docs/spec/journal.md):
HEAD_JOURNAL, HEAD_EPOCH, HEAD_SIZE, HEAD_ROOT, HEAD_PREVIOUS = range(1, 6)
FORK_FORM, FORK_HEAD_A, FORK_HEAD_B = range(1, 4)
FORK_INDEX, FORK_PEAKS, FORK_LEAF_A, FORK_RIGHTS_A, FORK_LEAF_B, FORK_RIGHTS_B = range(4, 10)
FORM_TWO_HEADS = 1
FORM_TWO_LEAVES = 2


class Wrong(Exception):
    """The log is not what its owner signed."""


README = """\
The audit log of {did}, signed by it.

    python verify_audit.py --did {did} THIS-FILE

Take verify_audit.py from a release of akshi-node, not from in here: it would vouch for itself.
And ask the owner for the DID, not this file. You need Python 3.11 and PyNaCl. The key as tools
for transparency logs want it:

    {key}
"""

_FIRST_README = """\
The audit log of {did}, signed by it.

    python verify_audit.py --did {did} THIS-FILE

Get verify_audit.py from somewhere you trust, not only from in here; it needs Python 3.11 and
PyNaCl. The key as tools for transparency logs want it:

    {key}
"""
# The SHA-256 of this program in each earlier release, and the README of its bundles. Keep them all.
RELEASED = {
    "3af28f2ba3885b9c8cb973015588df983c53cacdb3d34c77be3e5105a3f83e55": _FIRST_README,  # c7dbeb3
    "84609081be986e32f0c2a664b5c1743bec56fb75d8beff7d8adc72a4d8375629": README,  # 0ab1d61e
    "ec423f6a047ddb42cd0d1ff8d1f6501350d87abc47b2fb310c4f94929f10231d": README,  # 87278921
    "fe4b6adff853d2317de18f8a0d506a5ff0f28f4158f9dbb1480510ab6cabff3b": README,  # 24c8119a
    "fca1cd5791cc22e93908f2d6c80937395dc53913ce3dd0d9d5375d8c265c0bf2": README,  # 0977124d
    "515d8532ca3d9541e81adf1743d0ff05f06333247f1e6520a3f2fe47f2dd6f59": README,  # 62d9429b
    "be89c7cc4074180213f3cda2b3ff1a12aec6928540aa457e808d8c3d678e97c1": README,  # 6627d3b8
    "f7ec44ab4ab6ae8b2c5b33740985183ac41b7688b2d5ca0981572b4861fe57d4": README,  # 59b397eb
    "41df923cb2a7b192d6d59cea13083efe3ffc78104443527d4fe54985ef544309": README,  # 68c61b45
    "d592525772fbdfe1e897991d488dcad975459898ecf3f837bba302ad75b45d44": README,  # 0007e003
    "eac6082a1f51d1b027c2a126ff6acb4cb5156ffa48b641ac6af197cf1c933697": README,  # 57baee13
    "7d044ed0e5255428be92517d24af14879c99ed9f65bbd8fb84eb998eadaa6ddc": README,  # 0d406cc91
    "98aaa14273be4b9bee4109ba8a59b8646633e1ed322b798db766f1c52c246298": README,  # d35eab6d8
}


# The exceptions that parsing an untrusted file can raise.
MALFORMED = (
    *(Wrong, EOFError, gzip.BadGzipFile, tarfile.TarError, zlib.error, ValueError),
    *(KeyError, TypeError, IndexError, RecursionError, AttributeError, OverflowError),
)


def check(condition: object, why: str) -> None:
    """Raise `Wrong(why)` if `condition` is false."""
    if not condition:
        raise Wrong(why)


def quoted(text: object) -> str:
    """Escape and truncate untrusted text for the terminal.

    Otherwise a bundle's author could forge an output line claiming that the bundle is verified.
    """
    return ascii(text)[:QUOTED_CHARS]


def public_key(suffix: str) -> bytes:
    """Decode the Ed25519 key in `z6Mk…`, which is base58 of 0xed 0x01 and the 32 key bytes."""
    number = 0
    check(suffix[:1] == "z" and len(suffix) < 64, f"not a did:key: {quoted(suffix)}")
    for digit in suffix[1:]:
        check(digit in BASE58_DIGITS, f"not a did:key: {quoted(suffix)}")
        number = number * 58 + BASE58_DIGITS.index(digit)
    check(number >> 256 == 0xED01, f"not an Ed25519 did:key: {quoted(suffix)}")
    return (number & ((1 << 256) - 1)).to_bytes(32, "big")


def decode64(text: str) -> bytes:
    """Decode base64, rejecting non-canonical encodings."""
    try:
        data = base64.b64decode(text, validate=True)
    except ValueError:
        raise Wrong("bad base64") from None
    check(base64.b64encode(data).decode() == text, "non-canonical base64")
    return data


def key_id(name: str, key: bytes) -> bytes:
    """Return the 4-byte key ID defined by c2sp.org/signed-note."""
    return hashlib.sha256(f"{name}\n".encode() + b"\x01" + key).digest()[:4]


def verification_key(name: str, key: bytes) -> str:
    """Format the key for transparency log tools: name+id+base64."""
    return f"{name}+{key_id(name, key).hex()}+{base64.b64encode(bytes([1]) + key).decode()}"


def open_checkpoint(data: bytes, name: str, key: bytes) -> tuple[int, bytes]:
    """Verify that `key` signed the checkpoint as `name`, and return its tree size and root."""
    try:
        text, blank, lines = data.decode().rpartition("\n\n")
    except UnicodeDecodeError:
        raise Wrong("the checkpoint is not UTF-8 text") from None
    text += "\n"
    check(blank and lines.endswith("\n"), "the checkpoint has no signatures")
    signed = 0
    for line in lines[:-1].split("\n"):
        dash, _, rest = line.partition(" ")
        signer, _, encoded = rest.partition(" ")
        check(dash == "\u2014" and signer, "malformed signature line")
        signature = decode64(encoded)
        if signer == name and signature[:4] == key_id(name, key):
            try:
                VerifyKey(key).verify(text.encode(), signature[4:])
            except (BadSignatureError, ValueError):
                raise Wrong(f"bad signature from {name}") from None
            signed += 1
    check(signed, f"no signature from {name}")
    origin, *body = text.removesuffix("\n").split("\n")
    check(len(body) == 2 and origin == name, "the checkpoint belongs to a different log")
    size, encoded_root = body
    root = decode64(encoded_root)
    check(size.isascii() and size.isdigit() and len(root) == 32, "malformed checkpoint")
    check(str(int(size)) == size, "malformed checkpoint")
    return int(size), root


def companions(name: str, key: bytes, readme: str = README) -> dict[str, bytes]:
    """Return a bundle's README.txt and did.json, which are derived from the log's name and key."""
    about = {
        "did": f"did:key:{name.removeprefix('akshi.log/')}",
        "key": verification_key(name, key),
    }
    return {
        "README.txt": readme.format(**about).encode(),
        "did.json": json.dumps(about, indent=1).encode(),
    }


def leaf_hash(entry: bytes) -> bytes:
    """Hash a Merkle tree leaf (RFC 6962 §2.1)."""
    return hashlib.sha256(b"\x00" + entry).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Hash an interior Merkle tree node (RFC 6962 §2.1)."""
    return hashlib.sha256(b"\x01" + left + right).digest()


def tree_root(hashes: list[bytes]) -> bytes:
    """Compute the Merkle root bottom-up, promoting an unpaired last node (RFC 6962 §2.1)."""
    if not hashes:
        return hashlib.sha256(b"").digest()
    while len(hashes) > 1:
        pairs = zip(hashes[::2], hashes[1::2], strict=False)
        unpaired = hashes[-1:] if len(hashes) % 2 else []
        hashes = [node_hash(left, right) for left, right in pairs] + unpaired
    return hashes[0]


def root_of_path(leaf: bytes, index: int, size: int, path: list[bytes]) -> bytes:
    """Return the Merkle root that an inclusion proof leads to (RFC 9162 §2.1.3.2)."""
    check(0 <= index < size, "the record index is outside the tree")
    at = index
    last = size - 1
    node = leaf
    for sibling in path:
        check(last, "the proof is too long")
        if at & 1 or at == last:
            node = node_hash(sibling, node)
            while not at & 1 and at:
                at, last = at >> 1, last >> 1
        else:
            node = node_hash(node, sibling)
        at, last = at >> 1, last >> 1
    check(last == 0, "the proof is too short")
    return node


def place(number: int, width: int) -> str:
    """Return the part of a tile's path that encodes its index and width (c2sp.org/tlog-tiles)."""
    digits = f"{number:03d}"
    digits = digits.zfill((len(digits) + 2) // 3 * 3)
    groups = [digits[i : i + 3] for i in range(0, len(digits), 3)]
    name = "/".join([f"x{group}" for group in groups[:-1]] + groups[-1:])
    return name if width == WIDTH else f"{name}.p/{width}"


def read_cbor(data: bytes, at: int = 0) -> tuple[Any, int]:
    """Decode one CBOR item at offset `at`. Return the item and the offset after it."""
    check(at < len(data), "truncated record")
    major = data[at] >> 5
    info = data[at] & 31
    at += 1
    if info >= 24:  # the value or length follows in 1, 2, 4 or 8 bytes
        length = 1 << (info - 24)
        check(info < 28 and at + length <= len(data), "malformed record")
        info = int.from_bytes(data[at : at + length], "big")
        at += length
    if major in (UNSIGNED, NEGATIVE):
        return (info if major == UNSIGNED else -1 - info), at
    if major in (BYTES, TEXT):
        check(at + info <= len(data), "truncated record")
        raw = data[at : at + info]
        return (raw if major == BYTES else raw.decode()), at + info
    check(major in (ARRAY, MAP) and info <= len(data), "malformed record")
    items: list[Any] = []
    for _ in range(info if major == ARRAY else 2 * info):
        item, at = read_cbor(data, at)
        items.append(item)
    return (items if major == ARRAY else dict(zip(items[::2], items[1::2], strict=True))), at


def decode_cbor(data: bytes, at: int = 0) -> Any:
    """Return the CBOR item at offset `at`, ignoring what follows it."""
    item, _ = read_cbor(data, at)
    return item


def read_entries(data: bytes) -> list[bytes]:
    """Split an entry bundle into its entries, each of which has a two-byte length prefix."""
    entries: list[bytes] = []
    at = 0
    while at < len(data):
        length = int.from_bytes(data[at : at + 2], "big")
        at += 2 + length
        check(at <= len(data), "an entry bundle is truncated")
        entries.append(data[at - length : at])
    return entries


def pruned_by(entry: bytes) -> tuple[int, int]:
    """Return the last pruned and last dropped sequence numbers in a "pruned" entry, else (0, 0)."""
    record, end = read_cbor(entry, SALT_BYTES)
    check(end == len(entry) and isinstance(record, dict), "malformed record")
    if record.get(RECORD_EVENT) != "pruned":
        return 0, 0
    facts = record[RECORD_FACTS]
    last_pruned = facts["subject"].split("-")[1]  # the subject is "FIRST-LAST"
    return int(last_pruned), int(facts.get("dropped", 0))


def root_of_first(leaves: list[bytes], tiles: list[bytes], size: int) -> bytes:
    """Return the Merkle root of the first `size` leaves. `tiles` has one hash per 256 leaves."""
    rest = leaves[size - size % WIDTH : size]
    check(all(rest), f"the hashes up to record {size} were removed: check an earlier export")
    return tree_root(tiles[: size // WIDTH] + ([tree_root(rest)] if rest else []))


def check_hashes(
    files: dict[str, bytes], size: int, root: bytes
) -> tuple[list[bytes], list[bytes]]:
    """Verify all hash tiles against `root`, and return the hashes at levels 0 and 1.

    The leaves of a missing full tile are empty. `check_entries` decides whether that is allowed.
    """
    # `size` is untrusted, so bound it by the available data before allocating for it.
    check(size <= 8 * sum(map(len, files.values())), "tiles are missing")
    leaves: list[bytes] = []
    tiles: list[bytes] = []
    below: list[bytes] = []
    level = 0
    while size >> (8 * level):
        count = size >> (8 * level)
        hashes: list[bytes] = []
        for number in range((count + WIDTH - 1) // WIDTH):
            width = min(WIDTH, count - number * WIDTH)
            name = f"tile/{level}/{place(number, width)}"
            if name not in files and level == 0 and width == WIDTH:
                hashes += [b""] * WIDTH
                continue
            check(name in files, f"{name} is missing")
            check(len(files[name]) == 32 * width, f"{name} has the wrong length")
            hashes += split32(files[name])
        for number, above in enumerate(hashes if level else []):
            under = below[number * WIDTH : (number + 1) * WIDTH]
            matches = not under[0] or tree_root(under) == above
            check(matches, f"a hash of level {level} does not match its child hashes")
        leaves = leaves or hashes
        if level == 1:
            tiles = hashes
        below = hashes
        level += 1
    check(root_of_first(leaves, tiles, size) == root, "the tree is not the one that was signed")
    return leaves, tiles


def check_entries(files: dict[str, bytes], leaves: list[bytes]) -> int:
    """Verify every entry against its leaf hash, and return the number of unpruned entries."""
    held = last_missing = last_without_hash = 0
    reported = (0, 0)
    for first in range(0, len(leaves), WIDTH):
        width = min(WIDTH, len(leaves) - first)
        end = place(first // WIDTH, width)
        if not leaves[first]:
            last_without_hash = first + width
            continue
        whole = f"tile/entries/{end}"
        rest = f"tile/remaining/{end}"
        data = files.get(whole) if whole in files else files.get(rest)
        entries = [b""] * width if data is None else read_entries(data)
        check(len(entries) == width, f"{whole} has the wrong number of entries")
        for index, entry in enumerate(entries, first):
            if not entry:
                last_missing = index + 1
                continue
            check(leaf_hash(entry) == leaves[index], f"record {index + 1} was changed")
            reported = max(reported, pruned_by(entry))
            held += 1
    pruned, dropped = reported
    name = f"tile/0/{place(max(0, last_without_hash // WIDTH - 1), WIDTH)}"
    check(last_without_hash <= dropped, f"{name} is missing")
    check(last_missing <= pruned, f"record {last_missing} is missing, and was not pruned")
    return held


def check_selection(files: dict[str, bytes], size: int, root: bytes) -> int:
    """Verify the inclusion proof of each record in records.json, and return the record count."""
    found = json.loads(files["records.json"])
    check(
        json.dumps(found, indent=1).encode() == files["records.json"],
        "records.json is not in canonical form",
    )
    last = 0
    for record in found:
        check(list(record) == ["seq", "entry", "leaf", "proof"], "a record has unexpected fields")
        seq, entry = record["seq"], decode64(record["entry"])
        # Require ascending order, so that no record is counted twice.
        check(type(seq) is int and last < seq <= size, "the records are out of order")
        last = seq
        check(
            decode64(record["leaf"]) == leaf_hash(entry),
            f"record {seq} does not match its leaf hash",
        )
        path = [decode64(sibling) for sibling in record["proof"]]
        proved = root_of_path(leaf_hash(entry), seq - 1, size, path)
        check(proved == root, f"record {seq} is not in the tree that was signed")
    return len(found)


def cbor_head(major: int, number: int) -> bytes:
    """Encode a CBOR item header in its shortest form."""
    if number < 24:
        return bytes([major << 5 | number])
    length = next(size for size in (1, 2, 4, 8) if number < 1 << (8 * size))
    info = 23 + length.bit_length()
    return bytes([major << 5 | info]) + number.to_bytes(length, "big")


class VerifiedEnvelope(NamedTuple):
    """An envelope whose signature by `author` is valid."""

    id: bytes
    author: bytes
    content_type: str
    payload: dict[int, Any]


def open_envelope(data: bytes, network: bytes) -> VerifiedEnvelope:
    """Verify the signature of a COSE_Sign1 envelope (RFC 9052 §4)."""
    check(data[:2] == b"\xd2\x84", "the evidence is not an envelope")  # tag 18, and four items
    (protected, unprotected, payload, signature), end = read_cbor(data, 1)
    check(end == len(data) and unprotected == {}, "the evidence is not an envelope")
    # The signature covers the CBOR array ["Signature1", protected, context, payload], in which
    # the context is the encoded array ["akshi-mesh/envelope", 1, network].
    context = b"\x83\x73akshi-mesh/envelope\x01" + cbor_head(TEXT, len(network)) + network
    signed = b"\x84\x6aSignature1"
    for part in (protected, context, payload):
        signed += cbor_head(BYTES, len(part)) + part
    header = decode_cbor(protected)
    author = header[HEADER_AUTHOR]
    try:
        VerifyKey(author).verify(signed, signature)
    except (BadSignatureError, ValueError):
        raise Wrong("the evidence has a bad signature") from None
    envelope_id = hashlib.sha256(b"\x00" + signed).digest()
    return VerifiedEnvelope(envelope_id, author, header[HEADER_CONTENT_TYPE], decode_cbor(payload))


def open_evidence(files: dict[str, bytes]) -> dict[str, VerifiedEnvelope]:
    """Verify the signature and type of each evidence file, and return the envelopes by name."""
    evidence = {}
    for name in ("result", "receipt", "other"):
        if f"evidence/{name}.cbor" in files:
            envelope = open_envelope(files[f"evidence/{name}.cbor"], files["evidence/network"])
            kinds = ("result", "reconciled") if name == "other" else (name,)
            types = [f"application/akshi-{kind}+cbor" for kind in kinds]
            check(envelope.content_type in types, f"the evidence is not a {kinds[0]} envelope")
            evidence[name] = envelope
    return evidence


def check_evidence(files: dict[str, bytes], key: bytes) -> int:
    """Verify the evidence envelopes against the records, and return how many there are.

    A task's worker signs the result, and its requester signs a receipt for that result.
    """
    if "evidence/network" not in files:
        return 0
    evidence = open_evidence(files)
    result = evidence.get("result")
    receipt = evidence.get("receipt")
    referenced: set[str] = set()
    for selected in json.loads(files["records.json"]):
        record = decode_cbor(decode64(selected["entry"]), SALT_BYTES)
        facts = record.get(RECORD_FACTS, {})
        if "role" not in facts:
            continue
        peer = public_key(facts["peer"].removeprefix("did:key:"))
        worker, requester = (peer, key) if facts["role"] == "asked" else (key, peer)
        for name, author in (("result", worker), ("receipt", requester)):
            if name in evidence and facts[name] == evidence[name].id.hex():
                check(evidence[name].author == author, f"the {name} is signed by the wrong node")
                referenced.add(name)
        if "other" in evidence:
            digest = hashlib.sha256(files["evidence/other.cbor"]).hexdigest()
            if facts.get("other") == digest:
                referenced.add("other")
        if result:
            task_id = result.payload[PAYLOAD_IN_REPLY_TO]
            check(task_id == record[RECORD_TASK_ID], "the result is about another task")
        if result and receipt:
            lines = decode_cbor(receipt.payload[PAYLOAD_BODY])[RECEIPT_LINES]
            is_covered = any(line[:2] == [result.id, DISPOSITION_DONE] for line in lines)
            check(is_covered, "the receipt does not cover the result")
    check(referenced == evidence.keys(), "the bundle has evidence that no record refers to")
    return len(referenced)


class Files(dict[str, bytes]):
    """Maps file names to contents, and tracks which files have not been read."""

    def __init__(self, files: dict[str, bytes]) -> None:
        super().__init__(files)
        self.unread = set(files)

    def __getitem__(self, name: str) -> bytes:
        """Return a file's contents and mark it as read."""
        self.unread.discard(name)
        return super().__getitem__(name)

    def get(self, name: str, default: Any = None) -> Any:
        """Like `dict.get`, but also mark the file as read."""
        self.unread.discard(name)
        return super().get(name, default)


def open_head(data: bytes, network: bytes) -> tuple[tuple[str, bytes, bytes], dict[int, Any]]:
    """Verify a journal checkpoint, and return ((journal, author, epoch), its fields).

    Spec: docs/spec/journal.md.
    """
    envelope = open_envelope(data, network)
    check(
        envelope.content_type == "application/akshi-checkpoint+cbor",
        "a fork proof must consist of checkpoints",
    )
    head = decode_cbor(envelope.payload[PAYLOAD_BODY])
    check(re.fullmatch(r"[A-Za-z0-9_.-]{1,64}", head[HEAD_JOURNAL]), "invalid journal name")
    return (head[HEAD_JOURNAL], envelope.author, head[HEAD_EPOCH]), head


def fork_path(before: int, peaks: list[bytes], rights: list[bytes], size: int) -> list[bytes]:
    """Build the inclusion path of leaf `before` from its left (`peaks`) and right siblings."""
    peaks = [*peaks]
    rights = rights[::-1]
    path: list[bytes] = []
    at = before
    last = size - 1
    while last > 0:
        if at & 1:
            path.append(peaks.pop())
        elif at < last:
            path.append(rights.pop())
        at, last = at >> 1, last >> 1
    check(not (at or peaks or rights), "the proof path does not fit the tree size")
    return path


def split32(data: bytes) -> list[bytes]:
    """Split `data` into 32-byte hashes."""
    check(len(data) % 32 == 0, "truncated hash")
    return [data[at : at + 32] for at in range(0, len(data), 32)]


def check_fork(proof: bytes, network: bytes) -> str:
    """Verify a fork proof, and describe who signed the two histories and where they diverge."""
    fields, end = read_cbor(proof)
    is_pair = end == len(proof) and fields[FORK_HEAD_A] != fields[FORK_HEAD_B]
    check(is_pair, "expected two different checkpoints")
    log, first = open_head(fields[FORK_HEAD_A], network)
    other_log, second = open_head(fields[FORK_HEAD_B], network)
    check(log == other_log, "the checkpoints belong to different logs")
    if fields[FORK_FORM] == FORM_TWO_HEADS:
        where = check_two_heads(fields, first, second)
    else:
        where = check_two_leaves(fields, first, second)
    journal, author, _ = log
    did = f"did:key:{did_digits(author)}"
    return f"{did} signed two histories of journal {journal!r}: they diverge {where}"


def check_two_heads(fields: dict[int, Any], first: dict[int, Any], second: dict[int, Any]) -> str:
    """Verify that two heads contradict each other by themselves, and say where they diverge."""
    check(list(fields) == [FORK_FORM, FORK_HEAD_A, FORK_HEAD_B], "the proof has unexpected fields")
    if first.get(HEAD_PREVIOUS) != second.get(HEAD_PREVIOUS):
        return "before their first entry"
    conflicts = first[HEAD_SIZE] == second[HEAD_SIZE] and first[HEAD_ROOT] != second[HEAD_ROOT]
    check(conflicts, "the checkpoints do not conflict")
    return f"at entry {first[HEAD_SIZE] - 1} or before"


def check_two_leaves(fields: dict[int, Any], first: dict[int, Any], second: dict[int, Any]) -> str:
    """Verify that two heads have different entries at one index, and say where they diverge."""
    is_whole = list(fields) == list(range(FORK_FORM, FORK_RIGHTS_B + 1))
    check(is_whole and fields[FORK_LEAF_A] != fields[FORK_LEAF_B], "expected two different leaves")
    check(fields[FORK_FORM] == FORM_TWO_LEAVES, "the proof has unexpected fields")
    check(first.get(HEAD_PREVIOUS) == second.get(HEAD_PREVIOUS), "the proof has unexpected fields")
    index = fields[FORK_INDEX]
    peaks = split32(fields[FORK_PEAKS])  # cover the entries before `index`, which both share
    check(len(peaks) == index.bit_count(), "the proof has the wrong number of Merkle peaks")
    for head, leaf, rights in (
        (first, fields[FORK_LEAF_A], fields[FORK_RIGHTS_A]),
        (second, fields[FORK_LEAF_B], fields[FORK_RIGHTS_B]),
    ):
        path = fork_path(index, peaks, split32(rights), head[HEAD_SIZE])
        root = root_of_path(leaf, index, head[HEAD_SIZE], path)
        check(root == head[HEAD_ROOT], "the proof path leads to a different root")
    return f"at entry {index}"


def did_digits(key: bytes) -> str:
    """Encode a key as `z6Mk…`. This is the inverse of `public_key`."""
    number = int.from_bytes(b"\xed\x01" + key, "big")
    text = ""
    while number:
        number, digit = divmod(number, 58)
        text = BASE58_DIGITS[digit] + text
    return f"z{text}"


def check_forks(files: Files, did: str) -> str:
    """Verify a file from `akshi-node journal proof`, and return one summary line per proof."""
    network = files["fork/network"]
    found = [check_fork(files[name], network) for name in sorted(files) if name != "fork/network"]
    check(found, "the file has no fork proof")
    check(
        not did or all(line.startswith(f"{did} ") for line in found),
        f"a fork was not signed by {did}",
    )
    return "\n".join(found)


def check_companions(files: Files, name: str, key: bytes, program: str) -> None:
    """Verify the bundle's README, DID file and verifier script, and reject any extra files."""
    packed = hashlib.sha256(files.get("verify_audit.py", b"")).hexdigest()
    for companion, data in companions(name, key, RELEASED.get(packed, README)).items():
        check(files.get(companion) == data, f"{companion} is missing, or not about this log")
    ours = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()
    why = f"the bundle's verify_audit.py is an unknown version with SHA-256 {packed}"
    check(
        packed in {ours, program, *RELEASED},
        f"{why}; if you trust that version, add --program {packed}",
    )
    check(
        not files.unread,
        f"the bundle contains an unsigned file: {quoted(min(files.unread, default=''))}",
    )


def verify(
    given: dict[str, bytes],
    did: str = "",
    kept: bytes | None = None,
    *,
    program: str | None = None,
) -> str:
    """Verify an export or bundle, and return a summary of what was proved. Raises Wrong.

    If `program` is not None, `given` is a bundle and every file in it is checked. `program` is then
    the SHA-256 of an additional trusted verifier, or an empty string.
    """
    files = Files(given)
    if "fork/network" in files:
        return check_forks(files, did)
    check("checkpoint" in files, "there is no checkpoint")
    name = files["checkpoint"].split(b"\n")[0].decode(errors="replace")
    check(name.startswith("akshi.log/"), f"unrecognized log origin: {quoted(name)}")
    suffix = name.removeprefix("akshi.log/")
    key = public_key(suffix)
    check(not did or did == f"did:key:{suffix}", f"the log belongs to did:key:{suffix}, not {did}")
    size, root = open_checkpoint(files["checkpoint"], name, key)
    envelopes = 0
    if "records.json" in files:
        check(kept is None, "comparing with an earlier checkpoint requires the whole log")
        held = check_selection(files, size, root)
        envelopes = check_evidence(files, key)
    else:
        leaves, tiles = check_hashes(files, size, root)
        held = check_entries(files, leaves)
        if kept is not None:
            old_size, old_root = open_checkpoint(kept, name, key)
            check(old_size <= size, f"{old_size} records were signed once, {size} are left")
            is_same = root_of_first(leaves, tiles, old_size) == old_root
            check(is_same, "records changed since that checkpoint")
    if program is not None:
        check_companions(files, name, key, program)
    signed = f", {envelopes} envelopes of both sides" if envelopes else ""
    return f"did:key:{suffix}: {held} of {size} records verified{signed}, root {root.hex()}"


def check_unpacked(path: Path) -> None:
    """Reject a decompression bomb before tarfile reads it; even a tar header can be a gigabyte."""
    size = 0
    with gzip.open(path) as packed:
        while data := packed.read(1 << 20):
            size += len(data)
            check(size <= BYTES_MAX, "the bundle is too large")


def read(path: Path) -> dict[str, bytes]:
    """Return the contents of every file in a directory or bundle, by name."""
    if path.is_dir():
        return {
            str(file.relative_to(path)): file.read_bytes()
            for file in path.rglob("*")
            if file.is_file()
        }
    check_unpacked(path)
    with tarfile.open(path, "r:gz") as bundle:
        members = list(itertools.islice(bundle, FILES_MAX + 1))
        check(len(members) <= FILES_MAX, "the bundle has too many files")
        check(
            all(member.isfile() for member in members),
            "the bundle has an entry that is not a regular file",
        )
        files: dict[str, bytes] = {}
        for member in members:
            check(member.name not in files, f"{quoted(member.name)} is in the bundle twice")
            opened = bundle.extractfile(member)
            files[member.name] = opened.read() if opened else b""
        return files


def main() -> int:
    """Run the command line. Return 0 if the log is verified, or 5 if not."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("path", type=Path)
    parser.add_argument("--did", "--key", default="", help="DID of the log's expected owner")
    parser.add_argument("--checkpoint", type=Path)
    parser.add_argument("--program", default="", help="SHA-256 of a verifier that you trust")
    given = parser.parse_args()
    try:
        kept = given.checkpoint.read_bytes() if given.checkpoint else None
        program = None if given.path.is_dir() else given.program
        print(verify(read(given.path), given.did, kept, program=program))
    except (OSError, *MALFORMED) as failure:
        print(f"NOT VERIFIED: {ascii(str(failure))[1:-1]}", file=sys.stderr)
        return 5
    if not given.did:
        print(
            "this does not prove whose log it is: add --did with the owner's DID",
            file=sys.stderr,
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
