"""An application that calls the client when uWSGI imports it, before the workers are forked."""

import os
import shutil
import socket
import subprocess
from contextlib import closing
from http.client import HTTPConnection

import pytest

from support import IMPORTS, PATIENCE

APP = """
import os, quorate
client, name = quorate.Client(timeout=60), os.environ["NAME"]
client.counter(name).add()

def application(environ, start_response):
    with client.lock(name, ttl=60) as lock:
        value = lock.client.counter(name).add()
    start_response("200 OK", [])
    return [str(value).encode()]
"""

WORKER = """
import os, threading, quorate
worker = quorate.Client(timeout=60).queue(os.environ["NAME"]).worker(lambda job: "ran", concurrency=2, lease=60)
threading.Thread(target=worker.run, daemon=True).start()
application = None
"""

pytestmark = pytest.mark.skipif(not shutil.which("uwsgi_python3"), reason="needs Debian's uwsgi-plugin-python3")


def test_a_worker_on_a_thread_of_the_master_runs_its_jobs(quorate_cluster, client, name, tmp_path):
    (tmp_path / "app.py").write_text(WORKER)
    number = client.queue(name).submit("x")
    flags = ["--socket", "socket", "--wsgi-file", "app.py", "--master", "--enable-threads"]
    env = {**os.environ, **IMPORTS, **quorate_cluster.environment, "NAME": name}
    server = subprocess.Popen(["uwsgi_python3", *flags], cwd=tmp_path, env=env, start_new_session=True)
    try:
        assert client.queue(name).wait(number, PATIENCE)["result"] == "ran"
    finally:
        os.killpg(server.pid, 9)
        server.wait()


@pytest.mark.parametrize("flags", ["", "--master -p 2", "--master -p 2 --enable-threads", "--master -p 2 --lazy-apps"])
def test_a_call_at_import_does_not_hang_the_workers(quorate_cluster, name, tmp_path, flags):
    (tmp_path / "app.py").write_text(APP)
    # In this pause before the fork, a thread of the client would begin to wait for the GIL.
    (tmp_path / "pause.ini").write_text("[uwsgi]\nhook-post-app = exec:sleep 1.5\n")
    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "log").open("w") as log:
        server = subprocess.Popen(
            f"uwsgi_python3 --http-socket fd://{listener.fileno()} --wsgi-file app.py --ini pause.ini {flags}".split(),
            cwd=tmp_path,
            env={**os.environ, **IMPORTS, **quorate_cluster.environment, "NAME": name},
            pass_fds=[listener.fileno()],
            stderr=log,
            start_new_session=True,
        )
        try:
            values = []
            for _ in range(6):
                with closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
                    connection.request("GET", "/")
                    values.append(int(connection.getresponse().read()))
        finally:
            os.killpg(server.pid, 9)
            server.wait()
    assert values == sorted(set(values))
    assert ("set enable-threads" in (tmp_path / "log").read_text()) == ("--enable-threads" not in flags)
