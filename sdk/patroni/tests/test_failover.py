"""Patroni on a secured cluster, with a token for its own prefix."""

import json

from site_under_test import Site, until


def test_postgresql_fails_over_only_when_its_own_primary_dies():
    with Site() as site:
        first, second = site.members
        site.insert(first, range(10))

        site.kill_quorate_primary()
        site.patronictl("edit-config", "--force", "--set", "postgresql.parameters.work_mem=7MB")

        def is_configured():
            with second.connect() as database:
                return database.execute("SHOW work_mem").fetchone() == ("7MB",)

        until("the standby has the new setting", is_configured)
        site.insert(first, range(10, 20))
        assert first.answers("primary") and not site.was_demoted(first)

        first.kill()
        # Patroni's health check passes once it has the lock, which is before PostgreSQL accepts writes.
        until("the standby is promoted", lambda: second.answers("primary") and second.is_writable())
        site.insert(second, range(20, 30))
        assert second.orders() == list(range(30))
        members = json.loads(site.patronictl("list", "-f", "json"))
        assert [row["Member"] for row in members if row["Role"] == "Leader"] == [second.name]
