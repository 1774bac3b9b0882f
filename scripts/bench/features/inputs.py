"""Seeded keys and values. The same size always gives the same data, for both stores."""

import base64
import json
import random
from functools import cache

# Most values are small, and a few hold much of the data.
MIXED_VALUE_BYTES = {8: 30, 60: 30, 300: 30, 1_500: 9, 9_000: 1}
# `aspen` still shows single fields at this depth.
JSON_LEVELS_COUNT = 100


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def text(size: int, seed: int = 0) -> str:
    """Random hexadecimal digits, which compress to about half."""
    return random.Random(seed).randbytes(size // 2).hex()


@cache
def keys(prefix: str, count: int) -> list[str]:
    """Keys of varied length in 64 folders, in random order."""
    chance = random.Random(count)
    return [
        f"{prefix}{chance.randrange(64):02}/{chance.randbytes(chance.randint(1, 16)).hex()}-{n}" for n in range(count)
    ]


@cache
def mixed_pairs(prefix: str, count: int) -> list[tuple[str, str]]:
    chance = random.Random(count)
    sizes = chance.choices(list(MIXED_VALUE_BYTES), list(MIXED_VALUE_BYTES.values()), k=count)
    return [(key, chance.randbytes(size // 2).hex()) for key, size in zip(keys(prefix, count), sizes, strict=True)]


def deep_json(count: int, leaf: str) -> str:
    """The same as `wide_json`, inside many objects."""
    return '{"a":' * JSON_LEVELS_COUNT + wide_json(count, leaf) + "}" * JSON_LEVELS_COUNT


def wide_json(count: int, leaf: str) -> str:
    """An object with a field on each line, of which every tenth has the leaf."""
    return json.dumps({key: leaf if n % 10 == 0 else n for n, key in enumerate(keys("", count))}, indent=1)
