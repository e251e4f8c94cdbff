"""The settings of one microVM. The node writes them into the jail, where both ends read them."""

import json
from typing import Final, Literal, NamedTuple, Self

Accelerator = Literal["kvm", "tcg"]  # QEMU's names; tcg is its emulator

PLAN_PATH: Final = "/run/microvm/plan.json"
POLICY_PATH: Final = "/run/microvm/policy.json"  # the `JailPolicy` of the program in the guest
START_PATH: Final = "/run/microvm/start"  # sourced by init; sets "$@" to the command to run
LOOPBACK_DESCRIPTOR: Final = 100  # `JailPolicy.loopback` in the guest
KERNEL: Final = "vmlinux"
INITRD: Final = "initrd"


class MachinePlan(NamedTuple):
    """The settings of one microVM."""

    qemu: str
    image: str  # the directory that contains `KERNEL` and `INITRD`
    accelerator: Accelerator
    memory_mb: int = 256  # the guest's total
    ports: tuple[int, ...] = ()  # the TCP ports on which the node listens
    a2a_port: int = 0  # the port on which the program listens, or 0
    boot_s_max: float = 180.0  # an emulated boot takes seconds, on a busy machine ten times as long
    silence_s_max: float = 60.0  # a guest without a heartbeat for this long is considered hung

    def to_json(self) -> str:
        return json.dumps(self._asdict())

    @classmethod
    def read(cls) -> Self:
        """Load the settings that the node wrote to PLAN_PATH."""
        with open(PLAN_PATH, "rb") as file:
            values = json.load(file)
        return cls(**values | {"ports": tuple(values["ports"])})
