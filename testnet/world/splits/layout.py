"""Draw a mesh: which nodes can reach each other, and what each lets the others do."""

import random
from collections.abc import Sequence
from itertools import combinations, permutations

from identity.trust import Right, TrustStore
from testnet.world.site import ORDERS, Site

STOCK = "stock"  # has plain entries, whereas `ORDERS` has records
SHARED = (ORDERS, STOCK)
DEPOTS = 2  # the middle level of a tree
# The probabilities of each choice. They are high enough that most meshes have every kind of link.
STAR = 0.25
EXTRA_LINK = 0.12
ALL_WRITERS = 0.45
DISTANT_WRITER = 0.4


class MeshLayout:
    """A star or a tree of three levels, whose root is the first site. Extra links add cycles."""

    def __init__(self, sites: Sequence[Site], dice: random.Random) -> None:
        self._sites = sites
        self._dice = dice
        self.is_star = dice.random() < STAR
        hubs = sites[:1] if self.is_star else sites[1 : 1 + DEPOTS]
        self.links = [(sites[0] if site in hubs else dice.choice(hubs), site) for site in sites[1:]]
        if dice.random() < 0.5:
            others = (pair for pair in combinations(sites, 2) if pair not in self.links)
            self.links += [pair for pair in others if dice.random() < EXTRA_LINK]

    def neighbors(self, site: Site) -> list[Site]:
        return [far for link in self.links for near, far in permutations(link) if near is site]

    def draw_trust(self, site: Site) -> TrustStore:
        """Let all neighbors write, some of them relay, and some distant nodes write too."""
        store = TrustStore()
        neighbors = self.neighbors(site)
        for other in self._sites:
            if other in neighbors or (other is not site and self._dice.random() < DISTANT_WRITER):
                rights = [Right("journal", name) for name in SHARED]
                if other in neighbors and self._dice.random() < ALL_WRITERS:
                    rights += [Right("writers", name) for name in SHARED]
                if other is self._sites[0] and self._dice.random() < 0.5:
                    rights.append(Right("eraser", ORDERS))
                store = store.add(other.me, rights=rights)
        return store
