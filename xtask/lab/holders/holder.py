"""Holds a lock for `cargo xtask chaos order`, and prints when it has acquired and lost it.

Usage: holder.py NAME LEASE_SECONDS
"""

import sys

from thane import Client


def hold(name: str, lease: float) -> None:
    with Client().lock(name, lease=lease) as lock:
        print("held", flush=True)
        lock.lost.wait()
        print("lost", flush=True)


if __name__ == "__main__":
    hold(sys.argv[1], float(sys.argv[2]))
