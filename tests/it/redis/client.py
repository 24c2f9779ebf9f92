"""Uses the Redis port with redis-py. Takes the port. Prints `done`."""

import sys

import redis

for protocol in (2, 3):
    client = redis.Redis(port=int(sys.argv[1]), protocol=protocol, decode_responses=True)
    assert client.ping()
    assert client.set("n", 41) and client.incr("n") == 42 and client.get("n") == "42"
    assert client.set("n", 1, nx=True) is None and client.get("absent") is None
    assert client.mget("n", "absent") == ["42", None]
    pipeline = client.pipeline(transaction=False)
    assert pipeline.incr("n").decrby("n", 3).get("n").execute() == [43, 40, "40"]
    assert list(client.scan_iter(match="n*", count=1)) == ["n"]
    assert client.dbsize() == 1 and client.exists("n") == 1 and client.type("n") == "string"
    session = client.execute_command("QUORATE", "OPEN")
    for _ in range(2):
        # The retry gets the first reply.
        assert client.execute_command("QUORATE", "SESSION", session, 1, "INCR", "n") == 41
    assert client.get("n") == "41" and client.delete("n") == 1
print("done")
