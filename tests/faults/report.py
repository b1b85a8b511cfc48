"""Format the results of a fault injection run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from tests.faults.campaign import FAULTS, UPGRADE, Result
from tests.faults.judge import PATIENCE_S


def lines(results: Sequence[Result]) -> Iterator[str]:
    """Yield the lines of a report that summarizes all rounds."""
    yield f"{'fault':<24}{'times':>6}{'epochs':>8}{'acknowledged':>14}{'longest without a post':>24}{'median':>9}"
    for kind in (UPGRADE, *FAULTS):
        if windows := [window for result in results for window in result.windows if window.kind == kind]:
            gaps = sorted(window.gap_s for window in windows)
            counts = f"{len(windows):>6}{sum(w.epochs for w in windows):>8}{sum(w.acknowledged for w in windows):>14}"
            yield f"{kind:<24}{counts}{gaps[-1]:>22.2f} s{gaps[len(gaps) // 2]:>7.2f} s"
    yield ""
    histories = [result.history for result in results]
    for outcome, count in sum((each.outcomes for each in histories), Counter[str]()).most_common():
        yield f"{count:>8} posts {outcome}"
    yield f"{sum(len(each.seen) for each in histories):>8} offsets read as committed"
    yield f"{sum(each.linearizable_reads for each in histories):>8} linearizable reads"
    yield f"{sum(each.default_counts for each in histories):>8} counts at the default level"
    rss_mib = max((mib for each in histories for mib in each.rss_mib.values()), default=0)
    yield f"{rss_mib:>8} MiB of memory at the most, of any node"
    outages = sum((result.tally.outages for result in results), Counter[str]())
    reasons = ", ".join(f"{count} {reason}" for reason, count in outages.most_common())
    yield f"{outages.total():>8} times without a post for {PATIENCE_S:g} s; the verdicts: {reasons}"
    yield f"{sum(result.tally.kills for result in results):>8} voters killed after the verdict had called one spare"
    for kind, count in sum((each.history.proofs for each in results if each.lost is not None), Counter[str]()).items():
        yield f"{count:>8} {kind} were compared with the logs of all nodes"
    yield f"{sum(history.search_kills for history in histories):>8} search processes killed"
    searches = sum(len(result.history.searches) for result in results if result.lost is not None)
    yield f"{searches:>8} search results were compared with the log"
    checked = sum(len(result.history.safe) for result in results if result.lost is not None)
    yield f"{checked:>8} posts acknowledged by a majority were looked up in the logs of all nodes"
    yield f"{sum(result.lost or 0 for result in results):>8} of them lost"
