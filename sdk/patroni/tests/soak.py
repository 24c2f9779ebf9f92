"""Kills Quorate's primary again and again under a busy PostgreSQL. scripts/soak/patroni.sh runs it."""

import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from site_under_test import Site


def write(member, stop):
    """Returns the number of rows. Any failure of a write ends the run."""
    with member.connect() as database:
        for order in itertools.count():
            if stop.wait(0.02):
                return order
            database.execute("INSERT INTO orders VALUES (%s)", [order])


def main(kills):
    stop = threading.Event()
    with Site() as site, ThreadPoolExecutor() as threads:
        primary, standby = site.members
        writer = threads.submit(write, primary, stop)
        try:
            for kill in range(1, kills + 1):
                site.wait_for_an_older_primary()
                site.kill_quorate_primary()
                assert not writer.done(), writer.exception()
                assert primary.answers("primary") and not site.was_demoted(primary), f"a demotion after kill {kill}"
        finally:
            stop.set()
        rows = writer.result()
        site.patronictl("switchover", "--force", "--leader", primary.name, "--candidate", standby.name)
        assert standby.orders() == list(range(rows)), "the standby lacks a row"
    print(f"{kills} kills of Quorate's primary: no demotion, and all {rows} rows on the standby")


if __name__ == "__main__":
    main(int(sys.argv[1]))
