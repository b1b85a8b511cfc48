"""Render the summary as an SVG bar chart. Bars point right where replicad is better and left where it is worse.

Bars show ratios because the rows use different units. The scale is logarithmic, so a win and a loss by the same factor
are drawn equally long. All lengths are in pixels.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from html import escape
from math import log2

from benchmarks.others.summary import Row

TITLE = "replicad compared with the best alternative"
WIDTH = 880
MARGIN = 16
ROWS_TOP = 76
ROW_HEIGHT = 26
BAR_HEIGHT = 16
AXIS_X = 590  # position of a 1:1 ratio
LONGEST_BAR = 270
GAP = 8  # space between the axis and a label

#: The chart draws its own background so that it stays readable when the page and browser themes differ.
_STYLE = """
text { font: 13px Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 16px; font-weight: bold }
.page { fill: #ffffff }
.stripe { fill: #808080; opacity: 0.1 }
.axis { fill: #808080 }
.better { fill: #2f81f7 }
.worse { fill: #db6d28 }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .page { fill: #0d1117 } }
"""


def svg(rows: Sequence[Row]) -> str:
    """Return the SVG document for ``rows``."""
    rows_height = len(rows) * ROW_HEIGHT
    height = ROWS_TOP + rows_height + MARGIN
    most_doublings = max(1, *(abs(log2(row.advantage)) for row in rows))
    elements = [
        label("Ratios, on a logarithmic scale", x=MARGIN, y=48),
        label("← replicad is worse", x=AXIS_X - GAP, y=ROWS_TOP - GAP, anchor="end"),
        label("replicad is better →", x=AXIS_X + GAP, y=ROWS_TOP - GAP),
    ]
    for number, row in enumerate(rows):
        top = ROWS_TOP + number * ROW_HEIGHT
        if number % 2 == 0:
            elements.append(rectangle("stripe", x=0, y=top, width=WIDTH, height=ROW_HEIGHT))
        elements += _row_elements(row, top=top, length=LONGEST_BAR * abs(log2(row.advantage)) / most_doublings)
    elements.append(rectangle("axis", x=AXIS_X, y=ROWS_TOP, width=1, height=rows_height))
    return document(TITLE, elements, height=height)


def document(title: str, elements: Sequence[str], *, height: int) -> str:
    """Return an SVG document with a background, a title and the given elements."""
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        f"<title>{title}</title>",
        f"<style>{_STYLE}</style>",
        rectangle("page", x=0, y=0, width=WIDTH, height=height),
        f'<text class="title" x="{MARGIN}" y="28">{title}</text>',
    ]
    return "\n".join([*head, *elements, "</svg>\n"])


def _row_elements(row: Row, *, top: int, length: float) -> Iterator[str]:
    """Yield a row's title, bar and verdict. The verdict goes on the opposite side of the axis from the bar."""
    bar_top = top + (ROW_HEIGHT - BAR_HEIGHT) // 2
    baseline = bar_top + BAR_HEIGHT - 3
    preposition = "with" if row.is_on_par else "than"
    verdict = f"{row.verdict} {preposition} {row.rival}"
    yield label(row.title, x=MARGIN, y=baseline)
    if row.advantage > 1:
        yield rectangle("better", x=AXIS_X, y=bar_top, width=length, height=BAR_HEIGHT)
        yield label(verdict, x=AXIS_X - GAP, y=baseline, anchor="end")
    else:
        yield rectangle("worse", x=AXIS_X - length, y=bar_top, width=length, height=BAR_HEIGHT)
        yield label(verdict, x=AXIS_X + GAP, y=baseline)


def rectangle(style: str, *, x: float, y: int, width: float, height: int) -> str:
    return f'<rect class="{style}" x="{x:.0f}" y="{y}" width="{width:.0f}" height="{height}"/>'


def label(text: str, *, x: int, y: int, anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'
