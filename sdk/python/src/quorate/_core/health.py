"""The health of a cluster."""

from typing_extensions import TypedDict

from ..types import Finding


class Health(TypedDict):
    """The main fields of `GET /v1/cluster/overview`."""

    server: str
    """The name of the server whose view this is."""
    writable: bool
    """Whether the cluster can commit."""
    tolerated_failures: int
    """How many more voters can fail. It is negative if the majority is lost."""
    findings: list[Finding]
    """What is wrong, and what to do. Errors come first."""
