"""Find the authors whose new records would take long to evaluate.

One writer can post far faster than a node can index, and every rule has to parse the unindexed records again. The nodes
attribute that work to authors, as for Prometheus (gateway/skip_costly.py), and estimate it for large records.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable

from replicad.client.nodes import Nodes
from replicad.client.read.counting import check_advance, count_request
from replicad.query.event import UNPARSED
from replicad.query.filters import Filter
from replicad.wire import rpcs

MAX_COST_S = 1.0  # of CPU time for parsing an author's new records once
MATCH_S = 50e-6  # the runner's own cost for a record, which the index does not save
MAX_FLOODERS = 16
SEARCH_S = 5.0


async def flooders_in(nodes: Nodes, offsets: range, *, known: Iterable[str]) -> set[str]:
    """Return the costly authors in a range, together with the known ones. Raises ReplicadError."""
    flooders = set(known)
    costs_s = defaultdict[str, float](float)
    # Grouping by this field makes the node parse the records, as a rule's query would.
    request = count_request(Filter(include_system=False), by=UNPARSED, before_offset=offsets.stop)
    request.skip_hints = True
    request.skip_costly.SetInParent()
    give_up_at = time.monotonic() + SEARCH_S
    while offsets and len(flooders) < MAX_FLOODERS and time.monotonic() < give_up_at:
        request.from_offset = offsets.start
        request.skip_costly.authors[:] = flooders
        response = await nodes.search(rpcs.COUNT, request)
        check_advance(response, offsets)
        for author, cpu_s in response.author_cpu_seconds.items():
            costs_s[author] += cpu_s
        for row in response.rows:
            costs_s[row.author] += MATCH_S * row.count
        flooders.update(author for author, cost_s in costs_s.items() if cost_s > MAX_COST_S)
        offsets = range(response.next_offset if response.has_more else offsets.stop, offsets.stop)
    return set(sorted(flooders)[:MAX_FLOODERS])
