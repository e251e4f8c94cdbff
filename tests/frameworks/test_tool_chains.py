"""Debian's toolchains work in an ordinary user's workspace, and install through the gate."""

import hashlib
import io
import json
import os
import ssl
import tarfile
import zipfile
from pathlib import Path

import pytest

from akshi_mesh.http.fetcher import Fetcher
from sandbox.ports import AttemptCompleted
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.loopback.certificates import Authority
from tests import nodejs
from tests.akshi_mesh.http.world import NoSecrets, answer
from tests.attacks.jail_helpers import IS_ROOT, ORDINARY
from tests.sandbox.jail.wider_world import LAUNCHERS, Workplace, work
from tests.sandbox.runtimes.native_world import Clerk, folder, native
from tests.sandbox.runtimes.package_index import package_index

__all__ = ["folder", "work"]
pytestmark = [
    pytest.mark.slow("recipes"),
    pytest.mark.timeout(600),
    pytest.mark.parametrize("work", [[*LAUNCHERS][-1]], indirect=True),
]

JAVA = """
cat > SumTest.java <<'.'
import java.nio.file.*;
public class SumTest {
    public static void main(String[] words) throws Exception {
        Files.copy(Path.of("SumTest.java"), Path.of("copy"));
        assert java.security.MessageDigest.getInstance("SHA-256").digest().length == 32;
        com.sun.tools.attach.VirtualMachine.attach("" + ProcessHandle.current().pid()); // Mockito
        System.out.println("passed");
    }
}
.
javac SumTest.java; java -ea -Djdk.attach.allowAttachSelf SumTest
cat > pom.xml <<'.'
<project><modelVersion>4.0.0</modelVersion><artifactId>cart</artifactId>
<parent><groupId>shop</groupId><artifactId>base</artifactId><version>1</version></parent></project>
.
mvn -B validate | grep -o -e 'BUILD.*' -e 'ERROR.*'
"""
BASE = b"""<project><modelVersion>4.0.0</modelVersion><groupId>shop</groupId>
<artifactId>base</artifactId><version>1</version><packaging>pom</packaging></project>"""
CARGO = """
cargo init -q --lib --vcs none --name cart; echo 'price = "1"' >> Cargo.toml
echo '#[test] fn sums() { assert_eq!(price::PRICE + 1, 4) }' > src/lib.rs
export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_SPARSE_REGISTRY=true  # for cargo before 1.68
cargo test -q --lib
"""
GO = """
go mod init cart; go get shop.example/price@v1.0.0
echo 'package cart; import ("testing"; "shop.example/price")
func TestSum(t *testing.T) { if price.Price != 3 { t.Fail() } }' > cart_test.go
go test -vet=off -v
"""
SERVER = """
node -e 'const [address] = require("os").networkInterfaces().lo
require("http").createServer((_, page) => page.end(`page of ${address.address}`))
  .listen(3000, () => require("fs").writeFileSync("ready", "\\n"))' > /dev/null &
read < ready; curl -sS http://localhost:3000/; kill $!
"""
SANITIZER = """
echo '#include <stdlib.h>
int main(int count, char **words) { char *p = malloc(2); return p[count] = 0; }' > a.c
gcc -fsanitize=address a.c; ./a.out && echo passed; ./a.out too far || true
"""
POSTGRES = """
PATH=$(echo /usr/lib/postgresql/*/bin | tr ' ' :):$PATH
initdb -A trust --no-sync -D /tmp/pg > /dev/null
pg_ctl -s -D /tmp/pg -l /tmp/log -o '-k /tmp' -t 300 start || cat /tmp/log
psql -h localhost -d postgres -Atc 'create table t as select 6 * 7 as n' -c 'select n from t'
pg_ctl -s -D /tmp/pg stop
"""


@pytest.fixture
async def index():
    authority = Authority("index")
    async with package_index(authority, ("index.example", "files.example")) as made:
        made.trust = ssl.create_default_context(cadata=authority.pem)
        yield made


@pytest.fixture
async def shell(nursery, work: Workplace, folder: Path, index, monkeypatch):
    """Return a function that runs a script as a coding agent would, and returns its output."""
    narrow = NativeImage.policy

    def policy(image, **more):
        made = image._for_tools(narrow(image, **more))
        made = workspace_jail.widen(
            made, work.place, disk_bytes=512 << 20, readable=[str(nodejs.PREFIX)]
        )
        for path in (work.top, *work.top.rglob("*")) if IS_ROOT else ():
            os.lchown(path, ORDINARY, ORDINARY + 1)
        return made

    async def lookup(_host):
        return ["127.0.0.1"]

    async def run(script: str, **environment: str) -> str:
        argv = ["bash", "-c", 'bash -ec "$0" 2>&1 < /dev/null; true', script]
        code = f"import os; os.execv('/bin/bash', {argv!r})"
        (work.place / "project" / "agent.py").write_text(code)
        rules = [EndpointRule.parse(f"private index {url}") for url in (index.url, index.files_url)]
        told = {"endpoints": tuple(rules), "environment": tuple(sorted(environment.items()))}
        clerk = Clerk(nursery, work.command)
        fetcher = Fetcher(NoSecrets(), tls=lambda: index.trust, lookup=lookup)
        await clerk.start(native(folder, code, memory_mb=2_048, **told), http=fetcher)
        done = await clerk.run()
        fetcher.close()
        assert isinstance(done, AttemptCompleted), done
        return json.loads(done.parts_json)[0]["text"]

    # A workspace jail has its own /proc, so it gets no synthetic files.
    monkeypatch.setattr(
        "sandbox.runtimes.native.ordinary_machine.furnish", lambda policy, _: policy
    )
    monkeypatch.setattr(NativeImage, "policy", policy)
    return run


async def test_java_passes_a_test_and_maven_downloads(shell, index) -> None:
    index.served["/maven/shop/base/1/base-1.pom"] = answer(BASE)
    said = await shell(JAVA, AKSHI_MAVEN_MIRROR=f"{index.url}/maven/")
    assert said.replace("\x1b[0m", "").splitlines() == ["passed", "BUILD SUCCESS"]


async def test_cargo_passes_a_test_with_a_crate(shell, index) -> None:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as archive:
        for name, content in {
            "Cargo.toml": b'[package]\nname = "price"\nversion = "1.0.0"\n',
            "src/lib.rs": b"pub const PRICE: u8 = 3;\n",
        }.items():
            entry = tarfile.TarInfo(f"price-1.0.0/{name}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    digest = hashlib.sha256(data.getvalue()).hexdigest()
    line = {"name": "price", "vers": "1.0.0", "deps": [], "features": {}, "cksum": digest}
    index.served |= {
        "/cargo/config.json": answer(json.dumps({"dl": index.files_url}).encode()),
        "/cargo/pr/ic/price": answer(json.dumps(line).encode(), 'ETag: "1"'),
        "/price/1.0.0/download": answer(data.getvalue()),
    }
    assert "ok. 1 passed" in await shell(CARGO, AKSHI_CARGO_MIRROR=f"{index.url}/cargo/")


async def test_go_passes_a_test_with_a_module(shell, index) -> None:
    data, module = io.BytesIO(), b"module shop.example/price\n"
    with zipfile.ZipFile(data, "w") as archive:
        archive.writestr("shop.example/price@v1.0.0/go.mod", module)
        archive.writestr("shop.example/price@v1.0.0/price.go", "package price\nconst Price = 3\n")
    for end, body in {
        "info": b'{"Version":"v1.0.0"}',
        "mod": module,
        "zip": data.getvalue(),
    }.items():
        index.served[f"/go/shop.example/price/@v/v1.0.0.{end}"] = answer(body)
    index.served["/go/shop.example/price/@v/list"] = answer(b"v1.0.0\n")
    assert "--- PASS: TestSum" in await shell(GO, GOPROXY=f"{index.url}/go", GOSUMDB="off")


async def test_node_lists_its_interfaces_and_serves_a_page(shell) -> None:
    script = f"PATH={nodejs.NODE.parent}:$PATH; mkfifo ready{SERVER}"
    assert await shell(script) == "page of 127.0.0.1"


async def test_address_sanitizer_finds_an_overflow(shell) -> None:
    said = await shell(SANITIZER)
    assert said.startswith("passed\n")
    assert "heap-buffer-overflow" in said


async def test_postgresql_answers_query_with_cgroup(shell, work: Workplace) -> None:
    work.pretend_group()
    assert (await shell(POSTGRES)).splitlines() == ["SELECT 1", "42"]


async def test_postgresql_does_not_start_without_cgroup(shell) -> None:
    assert "could not map anonymous shared memory" in await shell(POSTGRES)
