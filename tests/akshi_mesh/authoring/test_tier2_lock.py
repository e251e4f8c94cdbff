"""A tier 2 lock can come from anyone, and holds only names, versions, markers and hashes."""

import hashlib
import random
import sysconfig
from contextlib import suppress
from dataclasses import replace

import pytest

from akshi_mesh.authoring.environments.install import environment_key, libraries_here
from akshi_mesh.authoring.environments.layout import base_interpreter
from akshi_mesh.authoring.environments.lock import (
    LIBRARIES_MAX,
    InvalidLock,
    Lock,
    LockedLibrary,
    lock_path,
    read_lock,
)
from akshi_mesh.errors import UsageError

HASH = f"--hash=sha256:{'a' * 64}"
OLD = LockedLibrary("Some_Name", "1.0", "python_full_version < '3.0'", ("b" * 64, "a" * 64))
NEW = LockedLibrary("other", "2.0+cpu", "", ("c" * 64,))
LOCK = Lock((OLD, NEW), made_for="abc")


def test_digest_and_key_depend_only_on_the_pins():
    assert Lock((NEW, OLD)).digest == LOCK.digest
    other_hash = Lock((OLD, replace(NEW, hashes=("d" * 64,))))
    locks = (LOCK, Lock(), other_hash, replace(LOCK, python=">=3.12"))
    assert len(set(map(environment_key, locks))) == len(locks)


def test_key_is_the_released_one():
    abi = sysconfig.get_config_var("SOABI")
    facts = (LOCK.digest, sysconfig.get_platform(), abi, str(base_interpreter()))
    assert environment_key(LOCK) == hashlib.sha256(repr(facts).encode()).hexdigest()[:32]


def test_lock_is_read_beside_the_main_file_after_a_windows_checkout(tmp_path):
    (tmp_path / "main.py").touch()
    assert read_lock(tmp_path) == Lock()
    (tmp_path / "main.tier2.lock").write_text(str(LOCK), "utf-8-sig", newline="\r\n")
    assert str(read_lock(tmp_path)) == str(LOCK)
    assert libraries_here(LOCK) == [NEW]


def test_newer_format_is_refused(tmp_path):
    lock_path(tmp_path).write_text(str(LOCK).replace("format 1", "format 2"))
    with pytest.raises(InvalidLock, match=r"agent\.tier2\.lock.*newer"):
        read_lock(tmp_path)


@pytest.mark.parametrize(
    "line",
    [
        "a==1",
        "--index-url file:///wheels",
        f"a==1 {HASH} --no-binary=a",
        f"a @ file:///a.whl {HASH}",
        f"../a==1 {HASH}",
        f"a==1.* {HASH}",
        f"Akshi==1 {HASH}",
        f"akshi_mesh==1 {HASH}",
        f"a==1 ; os_name != ' --pre ' {HASH}",
        f"a==1 ; os_name != '${{TOKEN}}' {HASH}",
        f"a==1 ; {'(' * 1500}os_name == 'a'{')' * 1500} {HASH}",
        f"a==1 {HASH}\n" * (LIBRARIES_MAX + 1),
    ],
    ids=lambda line: line[:30],
)
def test_anything_but_a_pin_is_refused(line):
    with pytest.raises(InvalidLock):
        Lock.parse(f"{Lock()}{line}")


def test_damaged_lock_round_trips_or_raises_our_error():
    chance = random.Random(1)
    parsed = []
    for _ in range(3000):
        text = list(str(LOCK))
        for _ in range(chance.randint(1, 2)):
            text[chance.randrange(len(text))] = chance.choice(["", *"\n\r\0\\ ;:=~'\"(#-a1é\ud800"])
        with suppress(UsageError):
            parsed.append(Lock.parse("".join(text)))
            libraries_here(parsed[-1])
    assert parsed
    assert [Lock.parse(str(lock)) for lock in parsed] == parsed
