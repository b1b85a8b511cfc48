pytest_plugins = ["replicad.testing"]
