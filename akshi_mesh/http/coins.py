"""The stablecoins that servers can request payment in, identified by network and contract.

A server's own name for a coin is ignored. The same contract address can be valuable on one network
and worthless on another, so testnet coins have separate currency codes that start with `TEST`.
Sources: the default assets of the x402 SDK 2.25, and Circle's list of USDC contracts.
"""

from typing import Final, NamedTuple

from sandbox.rules.budget import MICRO, Money

TEST: Final = "TEST"
# Columns: network name, CAIP-2 ID, currency, decimals, lower-case contract address.
_TABLE: Final = """
base             eip155:8453     USDC     6  0x833589fcd6edb6e08f4c7c32d4f71b54bda02913
base-sepolia     eip155:84532    TESTUSDC 6  0x036cbd53842c5426634e7929541ec2318f3dcf7e
ethereum         eip155:1        USDC     6  0xa0b86991c6218b36c1d19d4a2e9eb0ce3606eb48
avalanche        eip155:43114    USDC     6  0xb97ef9ef8734c71904d8002f8b6bc66dd9c48a6e
megaeth          eip155:4326     MEGAUSD  18 0xfafddbb3fc7688494971a79cc65dca3ef82079e7
monad            eip155:143      USDC     6  0x754704bc059f8c67012fed69bc8a327a5aafb603
monad-testnet    eip155:10143    TESTUSDC 6  0x534b2f3a21130d7a60830c2df862319e593943a3
stable           eip155:988      USDT     6  0x779ded0c9e1022225f8e0630b35a9b54be713736
stable-testnet   eip155:2201     TESTUSDT 6  0x78cf24370174180738c5b8e352b6d14c83a6c9a9
polygon          eip155:137      USDC     6  0x3c499c542cef5e3811e1192ce70d8cc03d5c3359
arbitrum         eip155:42161    USDC     6  0xaf88d065e77c8cc2239327c5edb3a432268e5831
arbitrum-sepolia eip155:421614   TESTUSDC 6  0x75faf114eafb1bdbe2f0316df893fd58ce46aa4d
mezo             eip155:31612    MUSD     18 0xdd468a1ddc392dcdbef6db6e34e89aa338f9f186
mezo-testnet     eip155:31611    TESTMUSD 18 0x118917a40faf1cd7a13db0ef56c86de7973ac503
radius           eip155:723487   SBC      6  0x33ad9e4bd16b69b5bfded37d8b5d9ff9aba014fb
radius-testnet   eip155:72344    TESTSBC  6  0x33ad9e4bd16b69b5bfded37d8b5d9ff9aba014fb
adi              eip155:36900    USDCE    6  0x9cb8142aebbcdc60af7c97af897a67a8f3ca71c2
hpp              eip155:190415   USDCE    6  0x401ecb1d350407f13ba348573e5630b83638e30d
hpp-sepolia      eip155:181228   TESTUSDC 6  0x401ecb1d350407f13ba348573e5630b83638e30d
xdc              eip155:50       USDC     6  0xfa2958cb79b0491cc627c1557f441ef849ca8eb1
xdc-apothem      eip155:51       TESTUSDC 6  0xb5ab69f7bbada22b28e79c8ffaece55ef1c771d4
igra             eip155:38833    USDC     6  0xa5b8bf902b2844da17d4506cc827f7f1681735e7
flare            eip155:14       USDT     6  0xe7cd86e13ac4309349f30b3435a9d337750fc82d
celo             eip155:42220    USDC     6  0xceba9300f2b948710d2653dd7b07f33a8b32118c
celo             eip155:42220    USDT     6  0x48065fbbe25f71c9282ddf5e1cd6d6a887483d5e
celo             eip155:42220    USAT     6  0xd2ab3c9a02dbbab236bfec45d1d755df4267f771
celo-sepolia     eip155:11142220 TESTUSDC 6  0x01c5c0122039549ad1493b8220cabedd739bc44e
sei              eip155:1329     USDC     6  0xe15fc38f6d8c56af07bbcbe3baf5708a2bf42392
sei-testnet      eip155:1328     TESTUSDC 6  0x4fcf1784b31630811181f670aea7a7bef803eaed
arc              eip155:5042     USDC     6  0x3600000000000000000000000000000000000000
arc-testnet      eip155:5042002  TESTUSDC 6  0x3600000000000000000000000000000000000000
avalanche-fuji   eip155:43113    TESTUSDC 6  0x5425890298aed601595a70ab815c96711a31bc65
solana solana:5eykt4UsFv8P8NJdTREpY1vzqKqZKvdp USDC 6 epjfwdd5aufqssqem2qn1xzybapc8g4weggkzwytdt1v
solana-devnet solana:EtWTRABZaYq6iMfeYKouRu166VU2xqa1 TESTUSDC 6 4zmmc9srt5ri5x14gagxhahii3gnpaeerypjgzjdncdu
solana-testnet solana:4uhcVJyU9pJkvQyS88uRDiswHXSCkY3z TESTUSDC 6 4zmmc9srt5ri5x14gagxhahii3gnpaeerypjgzjdncdu
"""  # noqa: E501


class Coin(NamedTuple):
    """A payment token on one blockchain network."""

    network: str
    network_id: str
    currency: str
    decimals: int
    contract: str

    def amount(self, units: int) -> Money:
        """Convert an amount in the coin's base units to `Money`, rounding up to a millionth."""
        return Money(-(-units * MICRO // 10**self.decimals), self.currency)


COINS: Final = tuple(
    Coin(network, network_id, currency, int(decimals), contract)
    for network, network_id, currency, decimals, contract in map(
        str.split, _TABLE.strip().split("\n")
    )
)


def find_coin(contract: object, network: object) -> Coin | None:
    """Return the known payment token with this contract address, or None.

    `network` is a blockchain's name or ID. If it is None, the address must match exactly one token.
    """
    found = [
        coin
        for coin in COINS
        if coin.contract == str(contract).lower()
        and network in (None, coin.network, coin.network_id)
    ]
    return found[0] if len(found) == 1 else None
