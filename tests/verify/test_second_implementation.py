"""docs/spec/js/verify.js accepts what real nodes sign, and rejects corrupted copies.

`make verify` runs this file.
"""

import hashlib
import io
import json
import random
import re
import shutil
import sqlite3
import subprocess
import tarfile
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.audit import receipts, verify_audit
from akshi_mesh.features.audit.export import write_bundle
from akshi_mesh.features.task import operations as task_operations
from identity.envelope import Kind
from identity.keys import Did, SigningKey
from sync.errors import JournalError
from testnet.processes import agent
from tests.akshi_mesh.features.audit import bundles
from tests.akshi_mesh.features.audit.limited_log import LimitedLog
from tests.akshi_mesh.features.audit.logs import KEY, SmallLog
from tests.akshi_mesh.features.audit.signing_nodes import done, signing_pair
from tests.forging import one_bit_off
from tests.promises import world
from tests.sync.journal import tally_vectors
from tests.sync.task_nodes import NETWORK, arrived
from tests.testnet.pair import Pair, wait_until
from tests.vectors.load import vectors
from tests.verify.tlc import ROOT

pytestmark = pytest.mark.slow("verify")

TOOLS = ROOT / ".venv-agents"
PROGRAM = hashlib.sha256(Path(verify_audit.__file__).read_bytes()).hexdigest()
TEXTS = ["one", "two: größer 🙂", "three"]
LIMIT_S = 120
# Answers each line of arguments, so that thousands of cases need one process.
DRIVER = """
import { createInterface } from "node:readline";
import { readFileSync } from "node:fs";
import { readMessage, tallyOf } from "./tallies.js";
import { Refused, run } from "./verify.js";
function answer(args) {
  if (args[0] === "tally") return tallyOf(JSON.parse(args[1]));
  return args[0] === "message" ? readMessage(readFileSync(args[1])) : run(args);
}
for await (const line of createInterface({ input: process.stdin })) {
  try { console.log(JSON.stringify(answer(JSON.parse(line)))); }
  catch (error) {
    if (!(error instanceof Refused)) throw error;
    console.log(JSON.stringify(error.message));
  }
}
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A folder with the verifier and its libraries."""
    folder = tmp_path_factory.mktemp("js")
    for name in ("verify.js", "tallies.js", "package.json"):
        shutil.copy(ROOT / "docs/spec/js" / name, folder)
    (folder / "node_modules").symlink_to(TOOLS / "verify/node_modules")
    return folder


@pytest.fixture(scope="module")
def js(folder):
    """Call the verifier, passing bytes as files. It returns a dict, or the reason for refusal."""
    command = ("node", "--input-type=module", "-e", DRIVER)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=folder, **pipes) as node:

        def call(*arguments):
            words = []
            for number, argument in enumerate(arguments):
                if isinstance(argument, bytes):
                    (folder / f"{number}.bin").write_bytes(argument)
                words.append(f"{number}.bin" if isinstance(argument, bytes) else str(argument))
            print(json.dumps(words), file=node.stdin, flush=True)
            return json.loads(node.stdout.readline())

        yield call


@dataclass
class Signed:
    """Data signed by two real nodes."""

    asker: str
    doer: str
    task: str
    whole: bytes
    of_task: dict[str, bytes]  # a bundle, by the DID of its node
    checkpoints: list[bytes]
    entries: list[bytes]

    def evidence(self, part):
        return dict(unpacked(self.of_task[self.asker]))[f"evidence/{part}.cbor"]


@pytest.fixture(scope="module")
def signed(tmp_path_factory):
    folder = tmp_path_factory.mktemp("nodes")

    def bundle(node, *more):
        path = folder / f"{node.name}{len(more)}.tar.gz"
        assert (
            world.typed(node.home.path, "audit", "bundle", "--output", str(path), *more).code == 0
        )
        return path.read_bytes()

    with Pair.create(folder, of_a="", of_b=agent("echo")).running() as pair:
        a, b = pair.a.node, pair.b.node
        task = a.client.call(task_operations.send, "b/echo", "hello")["id"]
        a.client.call(task_operations.wait, task, wait_s=LIMIT_S)
        wait_until(lambda: b.client.call(audit.reconcile, "a")["agreed"] == 1, LIMIT_S, "receipt")
        for text in TEXTS:
            assert world.typed(a.home.path, "journal", "append", "notes", text).code == 0
        whole, of_task = bundle(a), {node.did: bundle(node, "--task", task) for node in (a, b)}
    with closing(sqlite3.connect(a.home.path / "node.db")) as database:
        checkpoints, entries = (
            [data for (data,) in database.execute(f"SELECT data FROM {rows}")]
            for rows in ("journal_checkpoints ORDER BY size", "journal_entries ORDER BY seq")
        )
    return Signed(a.did, b.did, task, whole, of_task, checkpoints, entries)


def unpacked(bundle):
    with tarfile.open(fileobj=io.BytesIO(bundle)) as archive:
        return [(member.name, archive.extractfile(member).read()) for member in archive]


def packed(files):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz", compresslevel=0) as archive:
        for name, content in files:
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return data.getvalue()


def damaged(data, places_max=1_000):
    """Yield `data` with one bit flipped in each or in sampled bytes, truncated, and extended."""
    for at in range(0, len(data), len(data) // places_max + 1):
        yield one_bit_off(data, at)
    yield from (data[:-1], data + b"\0")


def is_refusal(answer):
    return isinstance(answer, str)


def test_js_verifier_matches_the_envelope_vectors(js):
    known = vectors("envelopes")
    me = SigningKey.from_seed(bytes.fromhex(known["audience_seed"])).did
    options = ("--me", me, "--now", known["now_ms"])
    assert {case["kind"] for case in known["opened"]} == {kind.value for kind in Kind}
    for case in known["opened"]:
        opened = js("envelope", bytes.fromhex(case["envelope"]), *options)
        assert opened == {"kind": case["kind"], "id": case["id"], "author": str(KEY.did)}
    for case in known["refused"]:
        assert js("envelope", bytes.fromhex(case["envelope"]), *options) == case["error"], case[
            "what"
        ]


def test_js_verifier_matches_the_fleet_vectors(js):
    known = vectors("fleet")
    options = ("--did", known["fleet"], "--me", known["holder"], "--now", known["now_ms"])
    for what, name in (("membership", "membership"), ("revocations", "list")):
        good = dict(known[name])
        data = bytes.fromhex(good.pop("data"))
        assert js(what, data, *options) == good
        assert is_refusal(js(what, data, *options, "--did", known["holder"]))
        for case in known[f"refused_{name}s"]:
            assert is_refusal(js(what, bytes.fromhex(case["data"]), *options)), case["name"]


def test_js_verifier_accepts_real_envelopes_and_rejects_corrupt_ones(js, signed):
    result = signed.evidence("result")
    assert js("envelope", result, "--me", signed.asker)["author"] == signed.doer
    assert js("envelope", result, "--me", signed.doer) == "WrongAudience"
    assert js("envelope", result, "--network", "other") == "BadSignature"
    assert all(is_refusal(js("envelope", data)) for data in damaged(result))


def test_js_verifier_accepts_real_checkpoints_and_rejects_corrupt_ones(js, signed):
    last, entries = signed.checkpoints[-1], signed.entries
    found = js("checkpoint", last, *entries)
    assert (found["journal"], found["author"], found["texts"]) == ("notes", signed.asker, TEXTS)
    wrong = [entries[:-1], entries[::-1], [*entries, entries[0]]]
    wrong += [[data, *entries[1:]] for data in damaged(entries[0])]
    assert all(is_refusal(js("checkpoint", last, *others)) for others in wrong)
    assert all(is_refusal(js("checkpoint", data, *entries)) for data in damaged(last))
    assert js("checkpoint", signed.evidence("receipt")) == "not a checkpoint"


def test_js_verifier_matches_the_checkpoint_vector(js):
    known = vectors("journal")
    entries = [bytes.fromhex(entry["bytes"]) for entry in known["entries"]]
    found = js("checkpoint", bytes.fromhex(known["checkpoint"]["envelope"]), *entries)
    assert found["log"] == known["log_id"]


def test_js_tallies_match_the_vectors(js):
    cases = vectors("tallies")["tallies"]
    found = {name: js("tally", json.dumps(case))["message"] for name, case in cases.items()}
    assert [name for name, case in cases.items() if found[name] != case["message"]] == []


@pytest.mark.parametrize("seed", range(24))
def test_js_tallies_match_the_engine_after_random_erasures_and_trimming(js, seed):
    draw = random.Random(seed)
    is_long = seed in (1, 3)  # left out, with over 1,024 hidden entries, with and without the mark
    scene = tally_vectors.Scene()
    if seed % 3 == 0:
        scene.mark_trimmed()
    for _ in range(draw.randint(1, 3)):
        scene.author.start(scene.now)
        places = scene.write_log(1_100 if is_long else draw.randint(1, 9))
        scene.fetch()
        share = 0.97 if is_long else draw.random()
        scene.erase(scene.holder, *(place for place in places if draw.random() < share))
        if draw.random() < 0.5:
            scene.drop(scene.holder, draw.choice(places))
    case = scene.case(is_left_out=seed % 2 == 1)
    assert js("tally", json.dumps(case))["message"] == case["message"]


def test_js_reads_and_rejects_the_same_tally_messages_as_the_node(js):
    known = vectors("tallies")
    refused = {
        name: js("message", bytes.fromhex(data)) for name, data in known["malformed"].items()
    }
    assert [name for name, answer in refused.items() if not is_refusal(answer)] == []
    for name, case in known["messages"].items():
        original = bytes.fromhex(case["data"])
        assert js("message", original) == case["says"], name
        for data in damaged(original):
            try:
                tally_vectors.meaning(data)
            except JournalError:
                assert is_refusal(js("message", data)), data.hex()
            else:
                assert not is_refusal(js("message", data)), data.hex()


def test_js_verifier_accepts_a_real_receipt_and_rejects_corrupt_ones(js, signed):
    result, receipt = signed.evidence("result"), signed.evidence("receipt")
    found = js("receipt", result, receipt)
    assert (found["task"], found["asked"], found["did"]) == (signed.task, signed.asker, signed.doer)
    assert js("receipt", receipt, result) == "not a result and a receipt"
    assert all(is_refusal(js("receipt", result, data)) for data in damaged(receipt))


def test_js_verifier_rejects_receipt_for_another_result(js):
    ann, bob = signing_pair()
    one, two = (bundles.bundle(ann, done(ann, bob, text)) for text in ("one", "two"))
    result, options = one["evidence/result.cbor"], ("--network", NETWORK)
    assert not is_refusal(js("receipt", result, one["evidence/receipt.cbor"], *options))
    refusal = js("receipt", result, two["evidence/receipt.cbor"], *options)
    assert refusal == "the receipt does not confirm the result"


def test_js_verifier_accepts_real_bundles_and_rejects_tampered_ones(js, signed):
    for did, bundle in ((signed.asker, signed.whole), *signed.of_task.items()):
        options = ("--did", did, "--program", PROGRAM)
        files = unpacked(bundle)
        found = js("bundle", bundle, *options)
        assert "receipt" in found["events"]
        assert found["root"] in verify_audit.verify(dict(files), did)
        assert found["evidence"] == ([] if bundle is signed.whole else ["result", "receipt"])
        assert js("bundle", packed(files), *options) == found
        assert is_refusal(js("bundle", bundle, "--did", KEY.did, "--program", PROGRAM))
        for wrong in (bundle[:-200], packed([*files, files[0]]), packed([*files, ("more", b"")])):
            assert is_refusal(js("bundle", wrong, *options))
        for at, (name, content) in enumerate(files):
            others = [*files[:at], *files[at + 1 :]]
            is_optional = name.endswith(".cbor")  # a node may be missing either signature
            assert is_optional or is_refusal(js("bundle", packed(others), *options)), name
            for data in damaged(content, 30):
                assert is_refusal(js("bundle", packed([*others, (name, data)]), *options)), name


def test_js_verifier_checks_a_pruned_log_with_many_tiles(js, tmp_path):
    log, path = SmallLog(days=1), tmp_path / "log.tar.gz"
    log.note(300)
    log.now_ms += 2 * 24 * 3_600_000
    log.note(300)
    log.retention.turn()
    write_bundle(path, log.files().items(), public_key=KEY.public_key, at_s=0)
    options = ("--did", KEY.did, "--program", PROGRAM)
    found = js("bundle", path, *options)
    assert (found["size"], found["events"]) == (601, ["agent"] * 300 + ["pruned"])
    files = dict(unpacked(path.read_bytes()))
    above = {**files, "tile/1/000.p/2": one_bit_off(files["tile/1/000.p/2"])}
    assert is_refusal(js("bundle", packed(above.items()), *options))
    del files["tile/remaining/001"]
    assert (
        js("bundle", packed(files.items()), *options) == "a record is missing that was not pruned"
    )


def test_js_verifier_checks_a_log_whose_oldest_tiles_were_removed(js, tmp_path):
    log, path = LimitedLog(tmp_path), tmp_path / "log.tar.gz"
    log.note(1_400)
    log.export()
    dropped = log.settle()
    write_bundle(path, log.files().items(), public_key=KEY.public_key, at_s=0)
    options = ("--did", KEY.did, "--program", PROGRAM)
    found = js("bundle", path, *options)
    assert found["size"] - len(found["events"]) == dropped == 1_024
    fewer = [file for file in unpacked(path.read_bytes()) if not file[0].endswith("/004")]
    assert js("bundle", packed(fewer), *options) == "a tile is missing that was not removed"


@pytest.mark.parametrize("kind", [Kind.RESULT, Kind.RECONCILED])
def test_js_verifier_lists_contradicting_evidence_in_a_bundle(js, tmp_path, kind):
    ann, bob = signing_pair()
    task_id, path = done(ann, bob), tmp_path / "dispute.tar.gz"
    other = arrived(bob, ann, kind, b"other words", task_id).envelope
    (held,) = receipts.of_task(ann.db, task_id)
    ann.receipts.contradicted(held, other.raw, "it says something else")
    write_bundle(path, bundles.bundle(ann, task_id).items(), public_key=ann.me, at_s=0)
    found = js("bundle", path, "--did", Did(ann.me), "--program", PROGRAM)
    assert found["evidence"] == ["result", "receipt", "other"]


def test_audit_spec_shows_the_bundles_did_and_readme_files(signed):
    page, files = (ROOT / "docs/spec/audit.md").read_text(), dict(unpacked(signed.whole))
    about = json.loads(files["did.json"])
    for name in ("did.json", "README.txt"):
        text = files[name].decode().replace(about["key"], "KEY").replace(about["did"], "DID")
        assert re.search(f"```text {name}\n{re.escape(text.rstrip())}\n```", page)


def test_js_verifier_exits_with_0_or_5(folder, signed):
    result = signed.evidence("result")
    for data, code, said in ((result, 0, '"result"'), (one_bit_off(result), 5, "NOT VERIFIED")):
        (folder / "result.cbor").write_bytes(data)
        command = ("node", "verify.js", "envelope", "result.cbor")
        ran = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert (ran.returncode, said in ran.stdout + ran.stderr) == (code, True)
