"""Needs PostgreSQL's `initdb` and `pg_ctl` in the PATH."""

import os
import subprocess

import outbox
import psycopg
import pytest
from quorate.testing import DevCluster


@pytest.fixture
def db(tmp_path):
    # PostgreSQL refuses to run as root.
    user = ["unshare", "--map-user=1000", "--map-group=1000"] if os.geteuid() == 0 else []
    data = ["-D", str(tmp_path / "data")]
    subprocess.run([*user, "initdb", *data, "-U", "shop", "--no-sync"], check=True)
    options = f"-c listen_addresses= -k {tmp_path}"
    subprocess.run([*user, "pg_ctl", *data, "-o", options, "-l", str(tmp_path / "log"), "start"], check=True)
    try:
        with psycopg.connect(host=str(tmp_path), user="shop", dbname="postgres", autocommit=True) as db:
            db.execute(outbox.SCHEMA)
            yield db
    finally:
        subprocess.run([*user, "pg_ctl", *data, "-m", "immediate", "stop"], check=True)


def test_each_committed_row_has_one_effect(db):
    def handle(job):
        outbox.once(db, job, lambda: db.execute("insert into shipped values (%s)", [job.payload]))
        if job.attempt == 1:
            raise ConnectionError("the worker fails after its commit")

    db.execute("create table shipped (name text)")
    db.execute("insert into outbox (queue, payload) values ('no such name', ''), ('', '')")
    db.execute("insert into outbox (queue, payload) values ('ship', 'ada'), ('ship', 'bob')")
    with db.transaction(force_rollback=True):
        db.execute("insert into outbox (queue, payload) values ('ship', 'never ordered')")
    with DevCluster() as cluster, cluster.client() as client:
        # The relay submits the jobs, but cannot commit.
        with db.transaction(force_rollback=True):
            assert outbox.relay(db, client) == 2
        assert [outbox.relay(db, client), outbox.relay(db, client)] == [2, 0]
        client.queue("ship").worker(handle, lease=60, until_empty=True).run()
        assert [job["attempts"] for job in client.query("jobs", "list", {"queue": "ship"})["jobs"]] == [2, 2]
    assert db.execute("select name from shipped order by name").fetchall() == [("ada",), ("bob",)]
    assert db.execute("select count(*), count(error) from outbox").fetchone() == (2, 2)
