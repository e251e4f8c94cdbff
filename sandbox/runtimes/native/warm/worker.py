"""A worker that runs each task in a process that it has reserved from the runner's pool."""

import math
from collections.abc import Sequence
from typing import Final

import trio

from sandbox.hostcall import Answer, Call, Frame, GuestReturned, Run
from sandbox.runtimes.base import ProcessRequest, Tenant
from sandbox.runtimes.native.loopback.tasks import ProgramTask
from sandbox.runtimes.native.warm.pool import ProcessReservation, RunnerGroup
from sandbox.runtimes.native.warm.process import RunnerProcess
from sandbox.runtimes.native.worker import NativeWorker

LONG_WAIT_S: Final = 1.0  # about the time that another process needs to import its libraries


class RunnerWorker(NativeWorker):
    """A `ReservingWorker`. Unlike other native workers, it does not keep its process alive."""

    def __init__(self, group: RunnerGroup) -> None:
        super().__init__(group.image, group.spec.memory_mb << 20, group.pool.table)
        self._group = group
        self._reservation: ProcessReservation | None = None
        self._open_calls = 0
        self._long_at_s = math.inf

    async def reserve(self, request: ProcessRequest) -> bool:
        if self._group.mounts:
            await self._group.retire_replaced()
        reservation = self._reservation = ProcessReservation(request)
        self._group.queue.append(reservation)
        self._group.dispatch()
        if not reservation.settled.is_set():
            await reservation.settled.wait()
        return reservation.process is not None

    async def send(self, frame: Frame) -> None:
        if isinstance(frame, Answer):
            self._open_calls -= 1
        elif isinstance(frame, Run) and self._reservation is None:  # a trial without a node
            await self.reserve(ProcessRequest("", None))
            self._group.retire()  # so that each trial gets a new process
        await super().send(frame)

    async def receive(self) -> Frame:
        frame = await super().receive()
        if isinstance(frame, Call):
            self._open_calls += 1
        return frame

    def _place(self, task: ProgramTask) -> None:
        assert self._reservation is not None, "`reserve` comes first"
        process = self._process = self._reservation.process
        self._open_calls = 0
        self._long_at_s = math.inf
        if process and process.hello and process.hello.error and not process.how.violation:
            task.end(GuestReturned(ok=False, text=process.hello.error, fuel_used=0, is_bug=True))
        elif process is None or process.is_ending:
            task.end(None)
        else:
            process.add(task)
        self._end_reservation()

    def tenants(self) -> Sequence[Tenant]:
        return self._process.tenants() if isinstance(self._process, RunnerProcess) else ()

    def stop_sharing(self) -> None:
        self._group.stop_sharing()

    def waits(self, *, is_long: bool) -> None:
        if self._has_slot:
            self._waits_long |= is_long
            self._processes.waiting.add(self)
            self.offer_slot()

    def offer_slot(self) -> None:
        task = self._task
        if task is None or self._process is None or task.calls.has_ended:
            self._processes.waiting.discard(self)
        elif self._lets_next_start(task):
            self._processes.waiting.discard(self)
            self._has_slot = False
            task.assignment.free_slot()

    def _lets_next_start(self, task: ProgramTask) -> bool:
        if self._group.spec.keeps_slots:
            # The next task then queues for a process, and this one is parked to make room for it.
            tenant = task.assignment.tenant
            return tenant is not None and tenant.is_due(is_wanted=True)
        now_s = trio.current_time()
        self._long_at_s = min(self._long_at_s, now_s + LONG_WAIT_S)
        is_long = self._waits_long or (self._open_calls > 0 and now_s >= self._long_at_s)
        return is_long or (self._process is not None and self._process.has_room())

    def close(self) -> None:
        self.kill()
        self._forget_task()
        self._end_reservation()

    def _end_reservation(self) -> None:
        reservation = self._reservation
        self._reservation = None
        if reservation and reservation.process:
            reservation.process.end_reservation()
        elif reservation and not reservation.settled.is_set():
            self._group.queue.remove(reservation)
            if not self._group.queue:
                self._group.dispatch()

    def _forget_task(self) -> None:
        self._processes.waiting.discard(self)
        self._task = None
