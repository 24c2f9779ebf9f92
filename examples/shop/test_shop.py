import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import shop
from quorate.testing import DevCluster


@pytest.fixture
def cluster(monkeypatch):
    with DevCluster(3) as cluster, cluster.client() as client:
        monkeypatch.setattr(shop, "client", client)
        yield cluster


def order(order_id, seats):
    response = shop.app.test_client().put(f"/orders/{order_id}", json={"seats": seats})
    return response.status_code, response.json


def test_repeated_orders_take_their_seats_once_and_ship_once(cluster):
    with ThreadPoolExecutor(8) as pool:
        first = list(pool.map(order, range(60), [2] * 60))
        cluster.dev("kill", shop.client.health()["cluster"]["primary"])
        assert list(pool.map(order, range(60), [2] * 60)) == first
    assert sorted(reply["last_seat"] for status, reply in first if status == 200) == list(range(2, 101, 2))
    assert [status for status, _ in first].count(409) == 10

    sold = next(number for number, (status, _) in enumerate(first) if status == 200)
    assert [order(sold, 3)[0], order("new", "2")[0], order("a b", 1)[0]] == [422, 400, 400]
    worker = subprocess.Popen([sys.executable, shop.__file__], env={**os.environ, **cluster.environment})
    try:
        while shop.client.counter("shop/shipped").get() < 100:
            assert worker.poll() is None
            time.sleep(0.05)
    finally:
        worker.terminate()
    assert worker.wait(60) == 0
    assert shop.client.counter("shop/shipped").get() == 100
    assert shop.app.test_client().get(f"/orders/{sold}").json == {"state": "shipped"}
    assert [row["name"] for row in shop.client.queue("shop.tickets").schedules()] == ["shop.report"]
