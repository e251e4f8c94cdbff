"""A seeded simulation of group gossip, with partitions, reordering, full links and a thief."""

import random
from collections import deque
from itertools import combinations
from types import SimpleNamespace

import pytest

from akshi_mesh.features.devices.exchange import GroupExchange, GroupMessage
from identity.device_records import DeviceRole
from tests.device_groups import (
    GROUP,
    admission,
    departure,
    key,
    member_names,
    new_group,
    removal,
    signer,
)

HONEST = ("server", "desktop", "tablet", "nas")
PAIRS = list(combinations(HONEST, 2))
NAMES = {key(name): name for name in HONEST}
QUEUE_MAX = 2
STEPS = 150


class Simulation:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.groups = {name: new_group(*HONEST, "laptop") for name in HONEST}
        self.exchanges = {name: self._exchange(name) for name in HONEST}
        self.queues = {}  # by (sender, receiver), while they are linked
        self.history = []
        self.stolen = ["laptop"]
        self.removed = {name: set() for name in HONEST}  # every removal that a device has seen

    def _exchange(self, name):
        def send(peer, body):
            queue = self.queues[name, NAMES[peer]]
            if len(queue) >= QUEUE_MAX:
                return False
            queue.append(body)
            return True

        return GroupExchange(
            SimpleNamespace(group=self.groups[name]),
            signer(name),
            send=send,
            offer_for=lambda _peer: None,
            on_records=lambda _has_new_members: self.exchanges[name].spread(),
        )

    def toggle_link(self, pair):
        for sender, receiver in (pair, pair[::-1]):
            if self.queues.pop((sender, receiver), None) is None:
                self.queues[sender, receiver] = deque()
                self.exchanges[sender].link_up(key(receiver))
            else:
                self.exchanges[sender].link_down(key(receiver))

    def deliver(self):
        waiting = [pair for pair, queue in self.queues.items() if queue]
        if waiting:
            sender, receiver = pair = self.random.choice(waiting)
            self.exchanges[receiver].receive(key(sender), self.queues[pair].popleft())
            self.exchanges[sender].link_room(key(receiver))
            self.check(receiver)
        return bool(waiting)

    def publish(self, name, record):
        self.history.append(record)
        self.exchanges[name].receive(key("laptop"), GroupMessage(GROUP, (record,)).encode())
        self.check(name)

    def step(self, number):
        choose = self.random.choice
        name = choose(HONEST)
        group = self.groups[name]
        others = sorted(member_names(group).difference(HONEST))
        actions = {
            "deliver": 8,
            "link": 3,
            "add": 2,
            "steal": 3,
            "replay": 3,
            "remove": 1,
            "leave": 1,
        }
        match self.random.choices(list(actions), list(actions.values()))[0]:
            case "link":
                self.toggle_link(choose(PAIRS))
            case "add":
                fields = {"role": choose(list(DeviceRole)), "added_ms": number}
                self.publish(name, admission(group, name, f"new{number % 6}", **fields))
            case "steal":
                sponsor = choose(["laptop", choose(self.stolen)])
                self.stolen.append(f"extra{number}")
                new = choose([stolen for stolen in self.stolen if stolen != sponsor])
                self.publish(name, admission(group, sponsor, new, added_ms=choose([0, number])))
            case "replay" if self.history:
                self.publish(name, choose(self.history))
            case "remove" if others:
                self.publish(name, removal(group, choose(others), on=name))
            case "leave" if others:
                self.publish(name, departure(group, choose(others)))
            case _:
                self.deliver()

    def check(self, name):
        group = self.groups[name]
        self.removed[name] |= group.removed
        assert self.removed[name].isdisjoint(group.members())
        assert member_names(group) >= set(HONEST)
        if key("laptop") in group.removed:
            assert member_names(group).isdisjoint(self.stolen)

    def heal(self):
        for pair in PAIRS:
            if pair not in self.queues:
                self.toggle_link(pair)
        while self.deliver():
            pass
        views = [(group.epoch, group.members()) for group in self.groups.values()]
        assert views == [views[0]] * len(views)


def simulate(seed):
    simulation = Simulation(seed)
    for number in range(STEPS):
        simulation.step(number)
    simulation.heal()
    simulation.publish("nas", removal(simulation.groups["nas"], "laptop", on="nas"))
    simulation.heal()
    assert all(key("laptop") in removed for removed in simulation.removed.values())


@pytest.mark.parametrize("seed", range(10))
def test_devices_converge_and_a_removed_key_never_returns(seed):
    simulate(seed)


@pytest.mark.job("night")
def test_devices_converge_for_many_more_seeds():
    for seed in range(10, 300):
        print("seed", seed)
        simulate(seed)
