"""Draw the sizing guide's chart from its table. Run ``python -m benchmarks.scale.chart`` after editing the table."""

from __future__ import annotations

import re
from pathlib import Path

from benchmarks.others.chart import BAR_HEIGHT, GAP, MARGIN, ROWS_TOP, document, label, rectangle

GUIDE = Path(__file__).parents[2] / "docs/operate/requirements.md"
CHART = GUIDE.with_name("sizing.svg")
TITLE = "Estimated hours for 400 million 1.3 KB events"
AXIS_X = 200
LONGEST_BAR = 500
GROUP_HEIGHT = 48
_ROW = re.compile(r"^\| ([\w ]+) \| (\d+) hours \| (\d+) hours \|$", re.MULTILINE)


def svg(guide: str) -> str:
    """Return a chart with two bars for each row of the guide's table of durations."""
    rows = _ROW.findall(guide)
    most_hours = max(int(hours) for _, *durations in rows for hours in durations)
    elements = [label("Extrapolated from much smaller logs, on two 2 GHz CPUs", x=MARGIN, y=48)]
    for number, (operation, batched, unbatched) in enumerate(rows):
        top = ROWS_TOP + number * GROUP_HEIGHT
        elements.append(label(operation, x=MARGIN, y=top + BAR_HEIGHT + 5))
        for hours, style, how in ((batched, "better", "in batches"), (unbatched, "worse", "individually")):
            length = round(LONGEST_BAR * int(hours) / most_hours)
            elements.append(rectangle(style, x=AXIS_X, y=top, width=length, height=BAR_HEIGHT))
            elements.append(label(f"{hours}, posted {how}", x=AXIS_X + length + GAP, y=top + BAR_HEIGHT - 3))
            top += BAR_HEIGHT + 2
    return document(TITLE, elements, height=ROWS_TOP + len(rows) * GROUP_HEIGHT)


if __name__ == "__main__":
    CHART.write_text(svg(GUIDE.read_text()))
