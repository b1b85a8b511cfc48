"""Check that the sizing guide's chart matches its table."""

from benchmarks.scale import chart


def test_sizing_chart_is_current() -> None:
    assert chart.CHART.read_text() == chart.svg(chart.GUIDE.read_text()), "run: python -m benchmarks.scale.chart"
