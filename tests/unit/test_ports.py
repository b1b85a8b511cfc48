"""Test the allocation of ports for other tests, whose mistakes would show only as rare failures elsewhere."""

from __future__ import annotations

from tests.support.ports import PORTS, free_base_port, free_ports


def test_a_port_that_is_not_bound_yet_is_not_allocated_again() -> None:
    allocated: list[int] = []
    while len(allocated) < len(PORTS) // 10:
        first = free_base_port(3)
        allocated += [*free_ports(1), *range(first, first + 3)]

    assert len(set(allocated)) == len(allocated)
    assert set(allocated) <= set(PORTS)
