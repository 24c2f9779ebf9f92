import os
import re
import subprocess
import traceback
from pathlib import Path

import pytest

import quorate
from quorate._settings import find_access, find_discovery
from quorate.testing import DevCluster


@pytest.fixture(scope="module")
def other_ca():
    with DevCluster(tls=True) as cluster:
        return Path(cluster.environment["QUORATE_CA"]).read_text()


@pytest.fixture
def files(secured):
    return Path(secured.environment["QUORATE_CA"]), Path(secured.environment["QUORATE_TOKEN_FILE"])


def run(*arguments):
    program = os.environ.get("QUORATE_BIN", "quorate")
    return subprocess.run([program, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


@pytest.fixture
def login(secured, files):
    run("login", secured.servers[0], "--ca", files[0], "--token-file", files[1])


def test_the_clusters_ca_is_valid_at_any_address(secured, files, name):
    ca, token = (file.read_text() for file in files)
    assert not find_access(secured.servers, token, ca).tls.check_hostname
    access = find_access(["a:1", "http://b:2"], f"{token}\u200b", ca)
    assert (access.servers, access.token) == (["https://a:1", "https://b:2"], token.strip())
    with quorate.Client(secured.servers, token=token, ca=ca, timeout=30) as client:
        assert client.counter(name).add(2) == 2
        assert token.strip() not in repr(client) + repr(vars(client)) + repr(client._caller.bridges.cluster)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_environment_names_files_with_or_without_a_mark(secured, files, encoding, tmp_path, monkeypatch):
    monkeypatch.setenv("QUORATE_SERVERS", f" {secured.servers[0]}, ")
    for variable, file in zip(["QUORATE_CA", "QUORATE_TOKEN_FILE"], files, strict=True):
        (tmp_path / variable).write_text(file.read_text(), encoding=encoding, newline="\r\n")
        monkeypatch.setenv(variable, str(tmp_path / variable))
    access = find_access(None, None, None)
    assert (access.servers, access.token) == (secured.servers, files[1].read_text().strip())
    assert len(access.tls.get_ca_certs()) == 1
    unsecured = find_access("http://127.0.0.1:1", None, None)
    assert (unsecured.token, unsecured.tls) == (None, None)


def test_a_file_in_another_encoding_is_refused(tmp_path, monkeypatch):
    (tmp_path / "token").write_text("abc", encoding="utf-16")
    monkeypatch.setenv("QUORATE_TOKEN_FILE", str(tmp_path / "token"))
    with pytest.raises(ValueError, match="save the file as UTF-8"):
        find_access("https://127.0.0.1:1", None, None)


def test_the_login_is_used_only_for_its_cluster(secured, files, login, name):
    assert find_access(None, None, None).servers == secured.servers
    with quorate.Client(timeout=30) as client:
        assert client.counter(name).add(1) == 1
    assert find_access(secured.servers[0].removeprefix("https://"), None, None).servers == secured.servers
    assert find_access("https://127.0.0.1:1", None, None).token
    assert find_access(None, "mine", None).token == "mine"
    assert find_access("127.0.0.1:1", None, None).token is None
    assert find_access(secured.servers, None, files[0]).token is None


def test_a_token_with_few_permissions_fails_only_its_forbidden_commands(login, files, secured, pool):
    token = run("token", "create", "few", "--allow", "register:mine*=write")
    with quorate.Client(secured.servers, token=token, ca=files[0], timeout=30) as client:
        watch = client.register("mine").watch()
        calls = [pool.submit(client.register(key).set, "x") for key in ["mine", "theirs"] * 8]
        assert [call.exception() and call.exception().code for call in calls] == [None, "forbidden"] * 8
        assert next(watch).value == "x"


def test_a_lock_survives_the_rotation_of_its_token(login, files, secured, tmp_path, name):
    file = tmp_path / "token"
    file.write_text(run("token", "create", name, "--allow", "locks=write", "--allow", "counter=write"))
    client = quorate.Client(secured.servers, token_file=file, ca=files[0], timeout=30)
    with client, client.lock(name, ttl=600) as lock:
        file.write_text(run("token", "rotate", name))
        assert lock.client.counter(name).add() == 1
        shown = client.leases.show(client.election(name).leader()["lease"])
        assert (shown["counters"], shown["registers"]) == ([], None)


def test_a_later_login_replaces_the_credentials_only_for_the_same_cluster(login, other_ca, tmp_path):
    access, profile = find_access(None, None, None), tmp_path / "quorate/profile.toml"
    profile.write_text(profile.read_text().replace(access.token, "new").replace("-----BEGIN", "later\n-----BEGIN"))
    assert access.reread() == "new" and access.reread_ca() is not access.tls
    profile.write_text(re.sub("(?s)-----BEGIN.*-----", other_ca, profile.read_text()))
    for reread in (access.reread, access.reread_ca):
        with pytest.raises(ValueError, match="another cluster"):
            reread()


def test_the_ca_file_is_read_again_when_a_certificate_is_refused(secured, files, other_ca, tmp_path, name):
    ca, right = tmp_path / "ca.pem", files[0].read_text()
    ca.write_text(other_ca)
    with quorate.Client(secured.servers, ca=ca, token_file=files[1], timeout=30) as client:
        for text in (other_ca, "", right[:100]):
            ca.write_text(text)
            with pytest.raises(quorate.NotAppliedError, match="not trusted"):
                client.counter(name).add()
        ca.write_text(right)
        client.register(name).set("x" * 260_000)
        assert len(client.register(name).get()) == 260_000


def test_the_argument_for_discovery_overrides_the_environment(monkeypatch):
    assert find_discovery(None)
    monkeypatch.setenv("QUORATE_DISCOVER", "False")
    assert not find_discovery(None) and find_discovery(True)
    monkeypatch.setenv("QUORATE_DISCOVER", "never")
    with pytest.raises(ValueError, match="QUORATE_DISCOVER"):
        quorate.Client()


def test_an_error_says_what_is_wrong_with_tls(secured, files, quorate_cluster):
    cases = [
        (secured.servers[0], None, quorate.NotAppliedError, "certificate is not trusted"),
        (secured.servers[0].replace("https", "http"), None, quorate.RefusedError, "tls_required"),
        (quorate_cluster.servers[0].replace("http", "https"), files[0], quorate.NotAppliedError, "does not use TLS"),
    ]
    for url, ca, kind, text in cases:
        with quorate.Client(url, ca=ca, timeout=30) as client, pytest.raises(kind, match=text):
            client.counter("any").add(1)
    anonymous = quorate.Client(secured.servers, ca=files[0], timeout=30)
    with anonymous, pytest.raises(quorate.RefusedError, match="unauthenticated"):
        anonymous.lock("any").acquire()


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"servers": []}, "empty"),
        ({"servers": "10.0.0.1:8001", "token": "secret"}, "others could read"),
        ({"token": "secret\nHost: x"}, "characters"),
        ({"token": "secret", "token_file": "file"}, "only one"),
        ({"token_file": "q1." + "secret" * 8}, "redacted"),
        ({"ca": "/no/such/file"}, "cannot read"),
        ({"ca": "q1." + "secret" * 8}, "redacted"),
        ({"servers": "q1." + "secret" * 8}, "redacted"),
        ({"ca": "-----BEGIN nothing"}, "PEM"),
        ({"timeout": 0}, "timeout"),
        ({"timeout": float("nan")}, "timeout"),
        ({"cluster": "abc"}, "32 hexadecimal"),
    ],
)
def test_bad_settings_fail_at_once(arguments, text):
    with pytest.raises(ValueError, match=text) as raised:
        quorate.Client(**arguments)
    assert "secret" not in str(raised.value)


def test_a_broken_login_is_not_quoted(tmp_path):
    (tmp_path / "quorate").mkdir()
    (tmp_path / "quorate/profile.toml").write_text("token = hidden")
    with pytest.raises(ValueError, match="quorate login") as raised:
        quorate.Client()
    assert raised.value.__context__ is None
    assert "hidden" not in "".join(traceback.format_exception(raised.value))
