"""Verify an exported audit log. Needs Python 3.11 and PyNaCl, and nothing of the node.

    python verify_audit.py [--did did:key:z6Mk…] [--checkpoint FILE] DIRECTORY-OR-BUNDLE

Take this program from a release, since a copy inside a bundle could be manipulated. Pass the DID
that the owner of the log gave you on another way; without it, the program cannot know whose log
this must be. If you saved a checkpoint earlier, pass it to prove that no older record was changed
since then. Format: c2sp.org/tlog-tiles, tlog-checkpoint and signed-note; docs/spec/audit.md
describes the records.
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
from typing import Any

from nacl.exceptions import BadSignatureError
from nacl.signing import VerifyKey

#!/usr/bin/env python3


DIGITS = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
WIDTH = 256
SALT = 16
BYTES_MAX = 1 << 30  # of one bundle, unpacked
FILES_MAX = 1 << 16
QUOTED_CHARS = 40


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
}


# What reading files that somebody may have made up can raise.
MALFORMED = (
    *(Wrong, EOFError, gzip.BadGzipFile, tarfile.TarError, zlib.error, ValueError),
    *(KeyError, TypeError, IndexError, RecursionError, AttributeError, OverflowError),
)


def check(condition: object, why: str) -> None:
    """Raise unless `condition` holds."""
    if not condition:
        raise Wrong(why)


def quoted(text: object) -> str:
    """Words of a bundle for a terminal: without control characters, and too short for a line.

    Whoever made the bundle could otherwise write there that it is verified.
    """
    return ascii(text)[:QUOTED_CHARS]


def public_key(suffix: str) -> bytes:
    """The Ed25519 key in `z6Mk…`: base58 of 0xed 0x01 and 32 bytes."""
    number = 0
    check(suffix[:1] == "z" and len(suffix) < 64, f"not a did:key: {quoted(suffix)}")
    for digit in suffix[1:]:
        check(digit in DIGITS, f"not a did:key: {quoted(suffix)}")
        number = number * 58 + DIGITS.index(digit)
    check(number >> 256 == 0xED01, f"not an Ed25519 did:key: {quoted(suffix)}")
    return (number & ((1 << 256) - 1)).to_bytes(32, "big")


def decode64(text: str) -> bytes:
    """Base64 in the one way to write it."""
    try:
        data = base64.b64decode(text, validate=True)
    except ValueError:
        raise Wrong("bad base64") from None
    check(base64.b64encode(data).decode() == text, "base64 that is not written as it must be")
    return data


def key_id(name: str, key: bytes) -> bytes:
    """The 4 bytes that say which key of that name signed; c2sp.org/signed-note."""
    return hashlib.sha256(f"{name}\n".encode() + b"\x01" + key).digest()[:4]


def verification_key(name: str, key: bytes) -> str:
    """The key as other people's tools want it: name+id+base64."""
    return f"{name}+{key_id(name, key).hex()}+{base64.b64encode(bytes([1]) + key).decode()}"


def open_checkpoint(data: bytes, name: str, key: bytes) -> tuple[int, bytes]:
    """Size and root of a checkpoint that `key` signed as `name`."""
    try:
        text, blank, lines = data.decode().rpartition("\n\n")
    except UnicodeDecodeError:
        raise Wrong("a checkpoint is not text") from None
    text += "\n"
    check(blank and lines.endswith("\n"), "a checkpoint without signatures")
    signed = 0
    for line in lines[:-1].split("\n"):
        dash, _, rest = line.partition(" ")
        signer, _, encoded = rest.partition(" ")
        check(dash == "\u2014" and signer, "a malformed signature line")
        signature = decode64(encoded)
        if signer == name and signature[:4] == key_id(name, key):
            try:
                VerifyKey(key).verify(text.encode(), signature[4:])
            except (BadSignatureError, ValueError):
                raise Wrong(f"bad signature of {name}") from None
            signed += 1
    check(signed, f"no signature of {name}")
    parts = text.split("\n")
    check(len(parts) == 4 and parts[0] == name, "the checkpoint is of another log")
    root = decode64(parts[2])
    check(parts[1].isascii() and parts[1].isdigit() and len(root) == 32, "a malformed checkpoint")
    check(str(int(parts[1])) == parts[1], "a malformed checkpoint")
    return int(parts[1]), root


def companions(name: str, key: bytes, readme: str = README) -> dict[str, bytes]:
    """Return the files beside the log `name` in a bundle; every byte follows from the key."""
    about = {
        "did": f"did:key:{name.removeprefix('akshi.log/')}",
        "key": verification_key(name, key),
    }
    return {
        "README.txt": readme.format(**about).encode(),
        "did.json": json.dumps(about, indent=1).encode(),
    }


def leaf_hash(entry: bytes) -> bytes:
    """RFC 6962 §2.1."""
    return hashlib.sha256(b"\x00" + entry).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """RFC 6962 §2.1."""
    return hashlib.sha256(b"\x01" + left + right).digest()


def tree_root(hashes: list[bytes]) -> bytes:
    """RFC 6962 §2.1, from the leaves up; a lone last node rises as it is."""
    if not hashes:
        return hashlib.sha256(b"").digest()
    while len(hashes) > 1:
        pairs = zip(hashes[::2], hashes[1::2], strict=False)
        hashes = [node_hash(a, b) for a, b in pairs] + hashes[len(hashes) & ~1 :]
    return hashes[0]


def root_of_path(leaf: bytes, index: int, size: int, path: list[bytes]) -> bytes:
    """The root to which a proof leads: RFC 9162 §2.1.3.2."""
    check(0 <= index < size, "a record outside of the tree")
    at, last, node = index, size - 1, leaf
    for sibling in path:
        check(last, "a proof that is too long")
        if at & 1 or at == last:
            node = node_hash(sibling, node)
            while not at & 1 and at:
                at, last = at >> 1, last >> 1
        else:
            node = node_hash(node, sibling)
        at, last = at >> 1, last >> 1
    check(last == 0, "a proof that is too short")
    return node


def place(number: int, width: int) -> str:
    """The end of a tile's name."""
    digits = f"{number:03d}"
    digits = digits.zfill(-(-len(digits) // 3) * 3)
    groups = [digits[i : i + 3] for i in range(0, len(digits), 3)]
    name = "/".join([f"x{group}" for group in groups[:-1]] + groups[-1:])
    return name if width == WIDTH else f"{name}.p/{width}"


def read_cbor(data: bytes, at: int = 0) -> tuple[Any, int]:
    """One item of the deterministic CBOR that records are made of."""
    check(at < len(data), "a record ends early")
    major, info, at = data[at] >> 5, data[at] & 31, at + 1
    if info >= 24:
        length = 1 << (info - 24)
        check(info < 28 and at + length <= len(data), "a malformed record")
        info, at = int.from_bytes(data[at : at + length], "big"), at + length
    if major in (0, 1):
        return (info if major == 0 else -1 - info), at
    if major in (2, 3):
        check(at + info <= len(data), "a record ends early")
        raw = data[at : at + info]
        return (raw if major == 2 else raw.decode()), at + info
    check(major in (4, 5) and info <= len(data), "a malformed record")
    items: list[Any] = []
    for _ in range(info * (major - 3)):
        item, at = read_cbor(data, at)
        items.append(item)
    return (items if major == 4 else dict(zip(items[::2], items[1::2], strict=True))), at


def read_entries(data: bytes) -> list[bytes]:
    """The entries of a bundle, each behind its length of two bytes."""
    entries, at = list[bytes](), 0
    while at < len(data):
        length = int.from_bytes(data[at : at + 2], "big")
        at += 2 + length
        check(at <= len(data), "an entry bundle ends within an entry")
        entries.append(data[at - length : at])
    return entries


def pruned_by(entry: bytes) -> tuple[int, int]:
    """Return up to which numbers this entry reports lost contents and lost hashes; or zeros."""
    record, end = read_cbor(entry, SALT)
    check(end == len(entry) and isinstance(record, dict), "a malformed record")
    if record.get(2) != "pruned":
        return 0, 0
    return int(record[13]["subject"].split("-")[1]), int(record[13].get("dropped", 0))


def root_of_first(leaves: list[bytes], tiles: list[bytes], size: int) -> bytes:
    """The root over the first leaves; `tiles` has the hash over each 256 of them."""
    rest = leaves[size - size % WIDTH : size]
    check(all(rest), f"the hashes up to record {size} are removed: check an earlier export")
    return tree_root(tiles[: size // WIDTH] + ([tree_root(rest)] if rest else []))


def check_hashes(
    files: dict[str, bytes], size: int, root: bytes
) -> tuple[list[bytes], list[bytes]]:
    """The hashes of levels 0 and 1, once each is over the ones below it and the root over all.

    The leaves of a whole tile that is not there are empty; `check_entries` judges that.
    """
    check(size <= 8 * sum(map(len, files.values())), "tiles are missing")
    leaves: list[bytes] = []
    tiles: list[bytes] = []
    below: list[bytes] = []
    level = 0
    while size >> (8 * level):
        count = size >> (8 * level)
        hashes: list[bytes] = []
        for number in range(-(-count // WIDTH)):
            width = min(WIDTH, count - number * WIDTH)
            name = f"tile/{level}/{place(number, width)}"
            if name not in files and level == 0 and width == WIDTH:
                hashes += [b""] * WIDTH
                continue
            check(name in files, f"{name} is missing")
            check(len(files[name]) == 32 * width, f"{name} has the wrong length")
            hashes += [files[name][i : i + 32] for i in range(0, 32 * width, 32)]
        for number, above in enumerate(hashes if level else []):
            under = below[number * WIDTH : (number + 1) * WIDTH]
            is_over = not under[0] or tree_root(under) == above
            check(is_over, f"a hash of level {level} is not over what is below")
        leaves, tiles = leaves or hashes, hashes if level == 1 else tiles
        below, level = hashes, level + 1
    check(root_of_first(leaves, tiles, size) == root, "the tree is not the one that was signed")
    return leaves, tiles


def check_entries(files: dict[str, bytes], leaves: list[bytes]) -> int:
    """Check every entry against its leaf hash; return the number of entries that are there."""
    held = last_missing = last_without_hash = 0
    reported = (0, 0)
    for first in range(0, len(leaves), WIDTH):
        width = min(WIDTH, len(leaves) - first)
        end = place(first // WIDTH, width)
        if not leaves[first]:
            last_without_hash = first + width
            continue
        whole, rest = f"tile/entries/{end}", f"tile/remaining/{end}"
        data = files.get(whole) if whole in files else files.get(rest)
        entries = [b""] * width if data is None else read_entries(data)
        check(len(entries) == width, f"{whole} has a wrong number of entries")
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
    """Single records with their proofs."""
    found = json.loads(files["records.json"])
    check(json.dumps(found, indent=1).encode() == files["records.json"], "records in odd JSON")
    last = 0
    for one in found:
        check(list(one) == ["seq", "entry", "leaf", "proof"], "a record with other fields")
        seq, entry = one["seq"], decode64(one["entry"])
        # In order, so that none is counted twice.
        check(type(seq) is int and last < seq <= size, "records without an order")
        last = seq
        check(decode64(one["leaf"]) == leaf_hash(entry), f"record {seq} has another leaf")
        path = [decode64(sibling) for sibling in one["proof"]]
        proved = root_of_path(leaf_hash(entry), seq - 1, size, path)
        check(proved == root, f"record {seq} is not in the tree that was signed")
    return len(found)


def cbor_head(major: int, number: int) -> bytes:
    """The shortest beginning of a CBOR item."""
    if number < 24:
        return bytes([major << 5 | number])
    length = next(one for one in (1, 2, 4, 8) if number < 1 << (8 * one))
    info = 23 + length.bit_length()
    return bytes([major << 5 | info]) + number.to_bytes(length, "big")


def open_envelope(data: bytes, network: bytes) -> tuple[str, bytes, dict[int, Any]]:
    """Id, author and payload of a COSE_Sign1 envelope whose signature holds."""
    check(data[:2] == b"\xd2\x84", "evidence that is not an envelope")
    (protected, empty, payload, signature), end = read_cbor(data, 1)
    check(end == len(data) and empty == {}, "evidence that is not an envelope")
    context = b"\x83\x73akshi-mesh/envelope\x01" + cbor_head(3, len(network)) + network
    signed = b"\x84\x6aSignature1"
    for part in (protected, context, payload):
        signed += cbor_head(2, len(part)) + part
    author = read_cbor(protected)[0][4]
    try:
        VerifyKey(author).verify(signed, signature)
    except (BadSignatureError, ValueError):
        raise Wrong("evidence with a bad signature") from None
    return hashlib.sha256(b"\x00" + signed).hexdigest(), author, read_cbor(payload)[0]


def content_type(data: bytes) -> Any:
    """Return the content type of an envelope."""
    return read_cbor(read_cbor(data, 1)[0][0])[0][3]


def check_evidence(files: dict[str, bytes], key: bytes) -> int:
    """Check the envelopes that the records name, and return their number."""
    if "evidence/network" not in files:
        return 0
    opened: dict[str, tuple[str, bytes, dict[int, Any]]] = {}
    for part in ("result", "receipt", "other"):
        if f"evidence/{part}.cbor" in files:
            data = files[f"evidence/{part}.cbor"]
            opened[part] = open_envelope(data, files["evidence/network"])
            kinds = ("result", "reconciled") if part == "other" else (part,)
            types = [f"application/akshi-{kind}+cbor" for kind in kinds]
            check(content_type(data) in types, f"no {kinds[0]}, but another")
    named: set[str] = set()
    for one in json.loads(files["records.json"]):
        record = read_cbor(decode64(one["entry"]), SALT)[0]
        facts = record.get(13, {})
        if "role" not in facts:
            continue
        peer = public_key(facts["peer"].removeprefix("did:key:"))
        did, asked = (peer, key) if facts["role"] == "asked" else (key, peer)
        for part, author in (("result", did), ("receipt", asked)):
            if part in opened and facts[part] == opened[part][0]:
                check(opened[part][1] == author, f"the {part} is signed by somebody else")
                named.add(part)
        if "other" in opened:
            digest = hashlib.sha256(files["evidence/other.cbor"]).hexdigest()
            named |= {"other"} if facts.get("other") == digest else set()
        if "result" in opened:
            check(opened["result"][2][6] == record[5], "the result is about another task")
        if {"result", "receipt"} <= opened.keys():
            lines = read_cbor(opened["receipt"][2][7])[0][1]
            result = bytes.fromhex(opened["result"][0])
            check(any(line[:2] == [result, 2] for line in lines), "the receipt names no result")
    check(named == opened.keys(), "evidence that no record names")
    return len(named)


class Files(dict[str, bytes]):
    """Files by name, and which of them nobody has looked at."""

    def __init__(self, files: dict[str, bytes]) -> None:
        super().__init__(files)
        self.unread = set(files)

    def __getitem__(self, name: str) -> bytes:
        """The file `name`, which is read by this."""
        self.unread.discard(name)
        return super().__getitem__(name)

    def get(self, name: str, default: Any = None) -> Any:
        """As `dict.get`."""
        self.unread.discard(name)
        return super().get(name, default)


def open_head(data: bytes, network: bytes) -> tuple[tuple[str, bytes, bytes], dict[int, Any]]:
    """Journal, author and epoch of a log's checkpoint, and what it says; docs/spec/journal.md."""
    _, author, payload = open_envelope(data, network)
    check(
        content_type(data) == "application/akshi-checkpoint+cbor", "a fork is proved by checkpoints"
    )
    head = read_cbor(payload[7])[0]
    check(re.fullmatch(r"[A-Za-z0-9_.-]{1,64}", head[1]), "no name of a journal")
    return (head[1], author, head[2]), head


def fork_path(before: int, peaks: list[bytes], rights: list[bytes], size: int) -> list[bytes]:
    """The path of the leaf behind `before` others, whose subtrees have these peaks."""
    peaks, rights, path = [*peaks], rights[::-1], list[bytes]()
    at, last = before, size - 1
    while last > 0:
        if at & 1:
            path.append(peaks.pop())
        elif at < last:
            path.append(rights.pop())
        at, last = at >> 1, last >> 1
    check(not (at or peaks or rights), "a path that does not fit its tree")
    return path


def split32(data: bytes) -> list[bytes]:
    """The hashes in `data`."""
    check(len(data) % 32 == 0, "a hash that is not whole")
    return [data[at : at + 32] for at in range(0, len(data), 32)]


def check_fork(proof: bytes, network: bytes) -> str:
    """Return a line that names who signed two histories of a journal, and where they part."""
    fields, end = read_cbor(proof)
    check(end == len(proof) and fields[2] != fields[3], "not two checkpoints")
    (log, one), (other, two) = open_head(fields[2], network), open_head(fields[3], network)
    check(log == other, "two checkpoints of different logs")
    where = "before their first entry"
    if fields[1] == 1:
        check(list(fields) == [1, 2, 3], "a proof with other fields")
        if one.get(5) == two.get(5):
            check(one[3] == two[3] and one[4] != two[4], "both checkpoints can be true")
            where = f"at entry {one[3] - 1} or before"
    else:
        check(list(fields) == list(range(1, 10)) and fields[6] != fields[8], "not two leaves")
        check(fields[1] == 2 and one.get(5) == two.get(5), "a proof with other fields")
        index, peaks = fields[4], split32(fields[5])
        check(len(peaks) == index.bit_count(), "more or fewer peaks than the entries have")
        for head, leaf, rights in ((one, fields[6], fields[7]), (two, fields[8], fields[9])):
            path = fork_path(index, peaks, split32(rights), head[3])
            root = root_of_path(leaf, index, head[3], path)
            check(root == head[4], "a path that leads to another root")
        where = f"at entry {index}"
    key_text = did_digits(log[1])
    return f"did:key:{key_text} signed two histories of journal {log[0]!r}: they part {where}"


def did_digits(key: bytes) -> str:
    """The `z6Mk…` of a key: what `public_key` reads."""
    number, text = int.from_bytes(b"\xed\x01" + key, "big"), ""
    while number:
        number, digit = divmod(number, 58)
        text = DIGITS[digit] + text
    return f"z{text}"


def check_forks(files: Files, did: str) -> str:
    """One line for each proof in a file of `akshi-node journal proof`."""
    network = files["fork/network"]
    found = [check_fork(files[name], network) for name in sorted(files) if name != "fork/network"]
    check(found, "no proof of a fork")
    check(not did or all(line.startswith(f"{did} ") for line in found), f"a fork not of {did}")
    return "\n".join(found)


def check_companions(files: Files, name: str, key: bytes, program: str) -> None:
    """A bundle holds what belongs to the log and no other byte."""
    packed = hashlib.sha256(files.get("verify_audit.py", b"")).hexdigest()
    for companion, data in companions(name, key, RELEASED.get(packed, README)).items():
        check(files.get(companion) == data, f"{companion} is missing, or not about this log")
    ours = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()
    why = f"verify_audit.py in the bundle is not this program, but {packed}"
    check(
        packed in {ours, program, *RELEASED}, f"{why}; if you know that one, add --program {packed}"
    )
    check(not files.unread, f"nobody signed {quoted(min(files.unread, default=''))}")


def verify(
    given: dict[str, bytes],
    did: str = "",
    kept: bytes | None = None,
    *,
    program: str | None = None,
) -> str:
    """One line about what was proved. Raises Wrong.

    With a `program`, the SHA-256 of another verifier that is known or an empty text, it is a
    bundle, of which every file is checked.
    """
    files = Files(given)
    if "fork/network" in files:
        return check_forks(files, did)
    check("checkpoint" in files, "there is no checkpoint")
    name = files["checkpoint"].split(b"\n")[0].decode(errors="replace")
    check(name.startswith("akshi.log/"), f"the log of an unknown node: {quoted(name)}")
    suffix = name.removeprefix("akshi.log/")
    key = public_key(suffix)
    check(not did or did == f"did:key:{suffix}", f"the log is of did:key:{suffix}, not of {did}")
    size, root = open_checkpoint(files["checkpoint"], name, key)
    envelopes = 0
    if "records.json" in files:
        check(kept is None, "an earlier checkpoint needs the whole log")
        held = check_selection(files, size, root)
        envelopes = check_evidence(files, key)
    else:
        leaves, tiles = check_hashes(files, size, root)
        held = check_entries(files, leaves)
        for earlier in [kept] if kept is not None else []:
            old_size, old_root = open_checkpoint(earlier, name, key)
            check(old_size <= size, f"{old_size} records were signed once, {size} are left")
            is_same = root_of_first(leaves, tiles, old_size) == old_root
            check(is_same, "records changed since that checkpoint")
    if program is not None:
        check_companions(files, name, key, program)
    signed = f", {envelopes} envelopes of both sides" if envelopes else ""
    return f"did:key:{suffix}: {held} of {size} records verified{signed}, root {root.hex()}"


def check_unpacked(path: Path) -> None:
    """Refuse what grows too large, before anything of it is kept; a header may be a gigabyte."""
    size = 0
    with gzip.open(path) as packed:
        while data := packed.read(1 << 20):
            size += len(data)
            check(size <= BYTES_MAX, "the bundle is too large")


def read(path: Path) -> dict[str, bytes]:
    """Every file of a directory or of a bundle, by name."""
    if path.is_dir():
        return {
            str(one.relative_to(path)): one.read_bytes() for one in path.rglob("*") if one.is_file()
        }
    check_unpacked(path)
    with tarfile.open(path, "r:gz") as bundle:
        members = list(itertools.islice(bundle, FILES_MAX + 1))
        check(len(members) <= FILES_MAX, "the bundle has too many files")
        check(all(member.isfile() for member in members), "the bundle holds more than files")
        files: dict[str, bytes] = {}
        for member in members:
            check(member.name not in files, f"{quoted(member.name)} is there twice")
            opened = bundle.extractfile(member)
            files[member.name] = opened.read() if opened else b""
        return files


def main() -> int:
    """The command line; 0 or 5."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("path", type=Path)
    parser.add_argument("--did", "--key", default="", help="whose log it must be")
    parser.add_argument("--checkpoint", type=Path)
    parser.add_argument("--program", default="", help="SHA-256 of a verifier that you know")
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
            "this does not prove whose log it is: add --did with the DID of its owner",
            file=sys.stderr,
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
