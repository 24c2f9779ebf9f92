"""Finds the servers, the CA and the token: in the arguments, the environment, or the saved login."""

import os
import re
import ssl
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, NamedTuple

from ._core.errors import redacted
from ._core.servers import is_tls, keeps_secret, parse
from ._runtime.forks import between_forks
from ._trial import TEST_CLUSTERS, trials_beside

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

File = str | os.PathLike[str]
Authority = File | ssl.SSLContext

_DEFAULT_SERVERS = [f"http://127.0.0.1:{port}" for port in (8001, 8002, 8003)]
_FILE_BYTES = 1 << 20
# Variables that are meant as these settings. A number in QUORATE_TOKEN is the fencing token of a job.
_FOR_SERVERS = re.compile(
    r"QUORATE_(S[ERV]{3,6}S?(_URLS?)?|URLS?|ADDR[A-Z]*|ENDPOINTS?|HOSTS|CONFIG)=\s*\S", re.IGNORECASE
)
_FOR_TOKEN_FILE = re.compile(r"QUORATE_T[OKEN]{3,5}(_?(FILE|PATH))?=\s*[^\s\d]", re.IGNORECASE)


@dataclass(frozen=True)
class Access:
    """How to reach a cluster."""

    servers: list[str]
    # Without it, the client uses plain HTTP. With it, the client uses no address without TLS.
    tls: ssl.SSLContext | None = None
    token: str | None = field(default=None, repr=False)
    # Reads the token again, if it has a file. Raises ValueError if that fails.
    reread: Callable[[], str] | None = field(default=None, repr=False)
    # The same for the CA. While its text is the same, so is the context.
    reread_ca: Callable[[], ssl.SSLContext] | None = field(default=None, repr=False)
    # Whether the program has left the choice of the servers to the environment.
    is_implicit: bool = False

    def misses_test_cluster(self) -> bool:
        """Whether a test expects this client to use its cluster, but the client is older, as one made at import."""
        return self.is_implicit and bool(TEST_CLUSTERS) and self.servers not in TEST_CLUSTERS


def find_discovery(discover: bool | None) -> bool:
    """Whether the client may use addresses that it learns from the servers."""
    if discover is not None:
        if not isinstance(discover, bool):
            raise TypeError(f"discover must be a bool, not {type(discover).__name__}")
        return discover
    text = (_variable("QUORATE_DISCOVER") or "true").lower()
    if text not in ("true", "1", "yes", "on", "false", "0", "no", "off"):
        raise ValueError(f"QUORATE_DISCOVER must be true or false, not {redacted(text)!r}")
    return text in ("true", "1", "yes", "on")


def find_access(
    servers: str | Iterable[str] | None, token: str | None, ca: Authority | None, token_file: File | None = None
) -> Access:
    """Completes the arguments by the rules of the program `quorate`."""
    if token is not None and token_file is not None:
        raise ValueError("token and token_file exclude each other; pass only one")
    texts = _addresses(servers)
    # The credentials in the environment are not for a cluster that the program names as unsecured.
    if servers is None or not all(text.startswith("http://") for text in texts):
        if ca is None:
            ca = _variable("QUORATE_CA")
        if token is None and token_file is None:
            token_file = _variable("QUORATE_TOKEN_FILE")
    reread: Callable[[], str] | None = None
    if token_file is not None:
        # Absolute, because the program may change its directory.
        path = Path(os.path.expanduser(token_file)).absolute()
        token = _token_in(path)
        # A pipe can be read only once, and opening it again would block.
        reread = partial(_token_in, path) if path.is_file() else None
    tls, reread_ca = _authority(ca)
    urls = [parse(text) for text in texts]
    if tls:
        # A CA means TLS at every address.
        urls = [parse("https://" + text.rpartition("://")[2]) for text in texts or _DEFAULT_SERVERS]
    if tls is None and not any(text.startswith("http://") for text in texts) and (login := _login()):
        saved = [text if "://" in text else f"https://{text}" for text in texts]
        # A cluster's own CA vouches only for its servers, but a proxy's CA also for strangers.
        is_own = login.tls is not None and not login.tls.check_hostname
        if all(parse(url) in login.servers or (is_own and url in texts) for url in saved):
            if not texts:
                _require_no_variable_for("QUORATE_SERVERS", _FOR_SERVERS)
                _require_no_trial(login)
            urls, tls, reread_ca = [parse(url) for url in saved] or login.servers, login.tls, login.reread_ca
            if token is None:
                _require_no_variable_for("QUORATE_TOKEN_FILE", _FOR_TOKEN_FILE)
                token, reread = login.token, login.reread
    urls = urls or _DEFAULT_SERVERS
    if tls is None and any(map(is_tls, urls)):
        tls = between_forks(ssl.create_default_context)
    for url in urls:
        if tls and not is_tls(url):
            raise ValueError(f"{url} does not use TLS, unlike the other settings; use https://")
        if token is not None and not keeps_secret(url):
            raise ValueError(f"others could read a token that is sent to {url}; use https://")
    return Access(urls, tls, None if token is None else _checked(token), reread, reread_ca, servers is None)


def _addresses(servers: str | Iterable[str] | None) -> list[str]:
    given = (_variable("QUORATE_SERVERS") or "") if servers is None else servers
    texts = given.split(",") if isinstance(given, str) else given
    texts = [text.strip().lower() for text in texts if text.strip()]
    if servers is not None and not texts:
        raise ValueError("servers is empty; name at least one, such as http://127.0.0.1:8001")
    return texts


def _variable(name: str) -> str | None:
    return os.environ.get(name, "").strip() or None


def _token_in(path: Path) -> str:
    return _checked(_read(path, "the token"))


def _checked(token: str) -> str:
    if not isinstance(token, str):
        raise TypeError("token must be the token's text; pass a path as token_file")
    token = _tidy(token)
    if not re.fullmatch("[!-~]+", token):
        raise ValueError("the token is empty, or has spaces or characters that no token has; check its file")
    return token


def _authority(ca: Authority | None) -> tuple[ssl.SSLContext | None, Callable[[], ssl.SSLContext] | None]:
    if ca is None or isinstance(ca, ssl.SSLContext):
        return ca, None
    if isinstance(ca, str) and "-----BEGIN" in ca:
        return _trust(ca), None
    path = Path(os.path.expanduser(ca)).absolute()

    def read() -> ssl.SSLContext:
        return _trust(_read(path, "the CA's certificate"))

    return read(), read if path.is_file() else None


@lru_cache(maxsize=16)
def _trust(pem: str) -> ssl.SSLContext:
    context = between_forks(ssl.SSLContext, ssl.PROTOCOL_TLS_CLIENT)
    try:
        between_forks(context.load_verify_locations, cadata=_tidy(pem).encode("ascii", "ignore").decode())
    except (ssl.SSLError, ValueError):
        raise ValueError("ca is not a certificate in PEM format; use a server's file ca.pem") from None
    # A cluster's own CA signs only its servers, so they are accepted at any address.
    authorities = context.get_ca_certs()
    is_own = len(authorities) == context.cert_store_stats()["x509"] and all(map(_clusters, authorities))
    context.check_hostname = not is_own
    return context


def _clusters(*authorities: dict[str, Any]) -> set[str]:
    """The clusters whose own CAs these are."""
    names = (name for each in authorities for kind, name in each.get("subjectAltName", ()) if kind == "DNS")
    return {name for name in names if re.fullmatch(r"[0-9a-f]{32}\.quorate\.internal", name)}


class _Login(NamedTuple):
    servers: list[str]
    tls: ssl.SSLContext
    token: str

    @property
    def cluster(self) -> set[str]:
        """What a rotation of the CA does not change. A proxy's CA may serve several clusters."""
        return set(self.servers) if self.tls.check_hostname else _clusters(*self.tls.get_ca_certs())


def _login_file() -> Path:
    return Path(_variable("XDG_CONFIG_HOME") or "~/.config", "quorate", "profile.toml")


def _require_no_variable_for(setting: str, resembles: re.Pattern[str]) -> None:
    """Fails if the user expects a misspelled variable to replace a part of the saved login."""
    for name, value in os.environ.items():
        if name != setting and resembles.match(f"{name}={value}"):
            raise ValueError(
                f"the variable {name} is no setting of this client, so it would use your saved login; "
                f"set {setting} instead, or unset it"
            )


def _require_no_trial(login: Access) -> None:
    """Fails if a program that names no servers could also mean a trial cluster."""
    clusters = _clusters(*login.tls.get_ca_certs()) if login.tls else set()
    for trial in trials_beside(os.path.expanduser(_login_file())):
        if not clusters & _clusters_in(trial.ca):
            raise ValueError(
                "a trial cluster is running, but your saved login is for another cluster. Choose one:\n"
                f"  the trial cluster:  {trial.select}\n"
                f"  the other cluster:  export QUORATE_SERVERS={','.join(login.servers)}, or run `{trial.stop}`"
            )


def _clusters_in(ca: str | None) -> set[str]:
    try:
        return _clusters(*_trust(_read(ca, "the CA's certificate")).get_ca_certs()) if ca else set()
    except ValueError:
        return set()


def _login() -> Access | None:
    """Reads what `quorate login` has saved."""
    path = _login_file()
    if not os.path.exists(os.path.expanduser(path)):
        return None
    first = _login_in(path)

    def again() -> _Login:
        # The token of a later login to another cluster must not reach this one, nor the reverse.
        if (later := _login_in(path)).cluster != first.cluster:
            raise ValueError(f"{path} is now the login to another cluster")
        return later

    return Access(first.servers, first.tls, first.token, lambda: again().token, lambda: again().tls)


def _login_in(path: Path) -> _Login:
    text = _read(path, "the saved login")
    try:
        profile = tomllib.loads(text)
        return _Login([parse(url) for url in profile["servers"]], _trust(profile["ca"]), _checked(profile["token"]))
    except (AttributeError, KeyError, TypeError, ValueError):
        pass  # Raised below, because the parser's error holds the text, with the token.
    raise ValueError(f"{path} is not a saved login; run `quorate login` again, or delete the file")


def _read(path: File, what: str) -> str:
    failed = f"cannot read {what} from {redacted(path)}"
    try:
        with open(os.path.expanduser(path), "rb") as file:
            data = file.read(_FILE_BYTES + 1)
    except OSError as error:
        raise ValueError(f"{failed}: {error.strerror}") from None
    if len(data) > _FILE_BYTES:
        raise ValueError(f"{failed}: the file is larger than 1 MiB")
    try:
        text = _tidy(data.decode("utf-8-sig"))
    except UnicodeDecodeError:
        raise ValueError(f"{failed}: save the file as UTF-8") from None
    if not text:
        raise ValueError(f"{failed}: the file is empty")
    return text


def _tidy(text: str) -> str:
    """Trims each line, also of a byte order mark and the invisible characters that web pages add."""
    lines = (line.strip(" \t\xa0\ufeff\u200b\u200e\u200f\u2060") for line in text.splitlines())
    return "\n".join(filter(None, lines))
