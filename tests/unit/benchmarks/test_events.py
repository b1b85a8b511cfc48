"""Tests for the events generated for benchmark workload W9."""

import json
import uuid

from benchmarks.events import new_events, payload_of


def test_an_event_is_json_with_its_uuid_and_its_headers() -> None:
    for event in new_events(100):
        fields = json.loads(payload_of(event))
        assert event.id == fields["id"] == str(uuid.UUID(fields["id"], version=4))
        assert event.headers == {"verb": fields["verb"], "user": fields["user"]}
