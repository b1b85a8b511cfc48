"""Entry point for the patched daemon in node.py."""

import os
import sys

from replicad.net import grpc_tuning

grpc_tuning.tune(os.environ)  # before gRPC is imported

from tests.integration.streams.isolation.node import main  # noqa: E402

sys.exit(main())
