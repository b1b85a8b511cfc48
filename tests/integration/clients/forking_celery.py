"""A Celery application with a file system broker. When run as a script, it queues one task per argument."""

import sys

from celery import Celery

app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.05}

if __name__ == "__main__":
    for text in sys.argv[1:]:
        app.send_task("work", [text])
else:
    from tests.support.forking_app import work

    app.task(name="work")(work)
