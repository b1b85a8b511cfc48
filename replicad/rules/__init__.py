"""Rules, alerts and the daily review (docs/use/alerts.md).

The runner is a client, so it cannot delay posts, and all of its state is in the log, so its host can be lost. A *pass*
evaluates the records between a consumer's position and the end of the log, in this order:

1. evaluation.py selects each rule's new matches by offset, and finds those that call for an alert.
2. runner.py records the alerts (client/alert_log.py). Their keys derive from the rule and offsets.
3. It commits the position, together with the rules that lag behind it (position.py).
4. notify.py sends the alerts that have no recorded delivery, and records one.

If an author floods the log (floods.py), steps 1, 2 and 4 are first applied to the new records of all others.

A crash before step 3 repeats the evaluation, which finds the alerts already recorded. A crash within step 4 repeats a
notification. No record of the runner, and none of its queries, contains a value from another record, so that erasure
and stream limits keep holding.
"""
