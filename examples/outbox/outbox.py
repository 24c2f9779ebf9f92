"""Joins PostgreSQL's transactions to Quorate's jobs. The book's chapter Recipes explains it.

Usage: python outbox.py CONNINFO
"""

import logging
import sys
import time
from collections.abc import Callable

import psycopg
import quorate

SCHEMA = """
create table if not exists outbox (
    id uuid primary key default gen_random_uuid(),
    created timestamptz not null default clock_timestamp(),
    queue text not null,
    payload text not null check (octet_length(payload) <= 65536)
);
alter table outbox add column if not exists error text;
create index if not exists outbox_created on outbox (created);
create table if not exists inbox (job bigint primary key, created timestamptz not null default now());
"""
OLDEST = "select id, queue, payload from outbox where error is null order by created limit 100 for update skip locked"
# Other refusals can pass: the cluster may be full, or the token may still get its permission.
BAD_ROW = ("bad_name", "bad_request", "too_large")

log = logging.getLogger("outbox")


def relay(db: psycopg.Connection, client: quorate.Client) -> int:
    """Turns some rows of the outbox into jobs, and returns their number."""
    submitted = 0
    with db.transaction():
        for row, queue, payload in db.execute(OLDEST).fetchall():
            try:
                # If the commit fails, the row stays, and its key keeps it from becoming a job again.
                client.queue(queue).submit(payload, unique=f"outbox/{row}")
            except (quorate.RefusedError, ValueError) as error:
                is_bad = not isinstance(error, quorate.RefusedError) or (error.refusal or error.code) in BAD_ROW
                log.warning("row %s %s: %s", row, "is set aside" if is_bad else "moves to the back", error)
                reason = str(error) if is_bad else None
                db.execute("update outbox set created = clock_timestamp(), error = %s where id = %s", [reason, row])
            else:
                db.execute("delete from outbox where id = %s", [row])
                submitted += 1
    return submitted


def once(db: psycopg.Connection, job: quorate.Job, write: Callable[[], object]) -> None:
    """Calls `write` in a transaction, unless an earlier attempt of the job has committed one."""
    with db.transaction():
        if db.execute("insert into inbox (job) values (%s) on conflict do nothing", [job.id]).rowcount:
            write()


def main(conninfo: str) -> None:
    with psycopg.connect(conninfo, autocommit=True) as db, quorate.Client() as client:
        db.execute(SCHEMA)
        while True:
            try:
                if relay(db, client):
                    continue
            except quorate.Error as error:
                log.warning("cannot submit the jobs, retrying: %s", error)
            time.sleep(0.2)


if __name__ == "__main__":
    main(sys.argv[1])
