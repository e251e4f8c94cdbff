"""The settings of one microVM. The node writes them into the jail, where both ends read them."""

import json
from typing import Final, Literal, NamedTuple, Self

Accelerator = Literal["kvm", "tcg"]  # QEMU's names; tcg is its emulator

PLAN_PATH: Final = "/run/microvm/plan.json"
POLICY_PATH: Final = "/run/microvm/policy.json"  # the `JailPolicy` of the program in the guest
START_PATH: Final = "/run/microvm/start"  # for the shell: sets its arguments to the first command
LOOPBACK_DESCRIPTOR: Final = 100  # `JailPolicy.loopback` in the guest
KERNEL: Final = "vmlinux"
INITRD: Final = "initrd"


class MachinePlan(NamedTuple):
    """The settings of one microVM.

    Attributes:
        qemu: the path of the program.
        image: the directory with `KERNEL` and `INITRD`.
        accelerator: what executes the guest's code.
        memory_mb: of the whole guest.
        ports: the TCP ports on which the node listens.
        a2a_port: the port on which the program listens; 0 if there is none.
        boot_s_max: the time until the guest must send its first frame.
        silence_s_max: the time between two frames after which the guest counts as hung.
    """

    qemu: str
    image: str
    accelerator: Accelerator
    memory_mb: int = 256
    ports: tuple[int, ...] = ()
    a2a_port: int = 0
    boot_s_max: float = 180.0  # an emulated boot takes seconds, on a busy machine ten times as long
    silence_s_max: float = 60.0

    def to_json(self) -> str:
        return json.dumps(self._asdict())

    @classmethod
    def read(cls) -> Self:
        """Return the plan of this jail."""
        with open(PLAN_PATH, "rb") as file:
            values = json.load(file)
        return cls(**values | {"ports": tuple(values["ports"])})
