"""This machine's cargo, Go and Maven download from their real indexes after `agents add`."""

import shlex
import sys

import pytest

from tests import coding
from tests.promises import world

pytestmark = [pytest.mark.slow("recipes"), pytest.mark.timeout(900)]

POM = """<project><modelVersion>4.0.0</modelVersion>
<groupId>shop</groupId><artifactId>cart</artifactId><version>1</version>
<properties><maven.compiler.source>8</maven.compiler.source>
<maven.compiler.target>8</maven.compiler.target></properties>
<dependencies><dependency><groupId>junit</groupId><artifactId>junit</artifactId>
<version>4.13.2</version></dependency></dependencies></project>"""
UNLISTED_POM = """<project><modelVersion>4.0.0</modelVersion><artifactId>cart</artifactId>
<parent><groupId>shop</groupId><artifactId>base</artifactId><version>1</version></parent>
<repositories><repository><id>central</id><url>https://maven.example</url></repository>
</repositories></project>"""
FILES = {
    "rust/Cargo.toml": '[package]\nname = "cart"\nversion = "1.0.0"\n[dependencies]\nitoa = "1"\n',
    # The first `cc` on the PATH may be a wrapper for a compiler that the jail cannot see.
    "rust/.cargo/config.toml": '[build]\nrustflags = ["-C", "linker=/usr/bin/cc"]\n',
    "rust/src/main.rs": "fn main() { itoa::Buffer::new().format(42); }",
    "go/go.mod": "module cart\ngo 1.19\nrequire golang.org/x/sync v0.7.0\n",
    "go/cart.go": 'package cart\nimport "golang.org/x/sync/errgroup"\nvar Group errgroup.Group\n',
    "java/pom.xml": POM,
    "java/src/test/java/CartTest.java": (
        "public class CartTest { @org.junit.Test public void sums() {"
        " org.junit.Assert.assertEquals(3, 1 + 2); } }"
    ),
    "unlisted/pom.xml": UNLISTED_POM,
}


@pytest.fixture(scope="module")
def shell():
    """Return a function that runs a shell command in the jail of a newly added coding agent."""
    with world.directory() as directory:
        directory.chmod(0o755)
        shop = coding.repository(directory / "shop")
        for name, content in FILES.items():
            (shop / name).parent.mkdir(parents=True, exist_ok=True)
            (shop / name).write_text(content)
        coding.git(shop, "add", *FILES)
        coding.git(shop, "commit", "-qm", "Add projects")
        coding.coder(directory)
        node = world.node(directory, "server")
        command = shlex.join((sys.executable, coding.AGENT.name))
        options = ("--workspace", str(shop), "--command", command, "--no-trial", "--indexes")
        with world.running(node):
            node.must("agents", "add", str(directory / "program"), *options)

            def run(script):
                send = ("task", "send", "self/program", f"sh {script}", "--timeout", "10m")
                task = node.must(*send, "--json").objects[-1]
                return node.must("task", "get", task["id"]).out

            yield run


@pytest.mark.parametrize(
    ("script", "download"),
    [
        ("cd rust && cargo build", "Downloaded itoa"),
        ("cd go && go build -mod=mod", "downloading golang.org/x/sync"),
        ("cd java && mvn -B test", "junit-4.13.2.jar"),
    ],
    ids=["cargo", "go", "maven"],
)
def test_a_build_downloads_its_dependency(shell, script, download):
    output = shell(f"{script} 2>&1; echo status $?")
    assert "status 0" in output, output[-3000:]
    assert download in output


def test_download_refusal_hidden_by_maven_is_shown_as_step(shell):
    output = shell("cd unlisted && mvn -B -q validate")
    assert "download from maven.example" in output
    assert "is not in [agents.endpoints] allowed" in output
