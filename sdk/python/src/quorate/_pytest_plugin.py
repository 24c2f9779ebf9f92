"""The fixtures that pytest finds when this package is installed."""

from collections.abc import Iterator

import pytest

from ._sync.client import Client
from .testing import DevCluster


@pytest.fixture(scope="session")
def quorate_cluster() -> Iterator[DevCluster]:
    """A cluster of `quorate dev` with one server. All tests share it, and the environment names it."""
    with DevCluster() as cluster:
        yield cluster


@pytest.fixture
def quorate_client(quorate_cluster: DevCluster) -> Iterator[Client]:
    """A client of `quorate_cluster`. It is closed after the test, which releases its locks."""
    with quorate_cluster.client() as client:
        yield client
