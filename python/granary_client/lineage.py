"""The graph of the groups, views, services and saved training sets that read each other."""

from __future__ import annotations

from dataclasses import dataclass

from .connection import BULK_TIMEOUT, Call, Method
from .notebook import Listing
from .wire import query as wire

_LINEAGE = Method("/granary.v1.Query/GetLineage", wire.Lineage)


@dataclass(frozen=True)
class LineageNode:
    """A group, a saved training set, or a version of a view or a service, in the result of `Store.lineage`.

    Attributes:
        id: Such as `group:payments`, `view:cards@2`, `service:fraud@1` or `training-set:march`.
        kind: `feature group`, `window view`, `scheduled view`, `feature service` or `training set`.
        name: Without a version.
        version: Of a view or a service; otherwise None.
        is_current: False for a version that the name alone does not mean.
        owner: The tag `owner`, if it is set and you may see it.
        upstream: The ids of the nodes that this node reads directly.
        downstream: The ids of the nodes in the result that read this node directly.
    """

    id: str
    kind: str
    name: str
    version: int | None
    is_current: bool
    owner: str | None
    upstream: list[str]
    downstream: list[str]


def get_lineage(name: str | None, kind: str | None) -> Call[list[LineageNode]]:
    return Call(_LINEAGE, wire.GetLineageRequest(name=name, kind=kind), _parse, BULK_TIMEOUT)


def _parse(lineage: wire.Lineage) -> list[LineageNode]:
    nodes = {
        it.id: LineageNode(it.id, it.kind, it.name, it.version or None, it.is_current, it.owner or None, [], [])
        for it in lineage.nodes
    }
    for edge in lineage.edges:
        nodes[edge.downstream].upstream.append(edge.upstream)
        nodes[edge.upstream].downstream.append(edge.downstream)
    return Listing(nodes.values(), "id", "kind", "is_current", "owner", "upstream")
