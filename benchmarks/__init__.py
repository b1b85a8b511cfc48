"""The benchmark suite. Run ``python -m benchmarks --help`` for usage, and see README.md for results."""

from typing import NamedTuple


class Subcommand(NamedTuple):
    module: str  # a module in this package that defines main(argv)
    summary: str


SUBCOMMANDS = {
    "search": Subcommand("search.command", "query latency and indexing cost on realistic events (W10)"),
    "indexing": Subcommand("indexing", "throughput including search indexing"),
    "scale": Subcommand("scale.command", "cost of routine operations on up to 50 million records"),
    "recovery": Subcommand("scale.recovery", "time for backup, verify, restore, node replacement and the scrub"),
    "audit": Subcommand("scale.audit", "CPU time for verifying a period and the completeness of an export"),
    "ids": Subcommand("scale.ids", "deduplication rate with 400 million stored IDs"),
    "failover": Subcommand("failover", "how long posts stall during a change of master"),
    "attacks": Subcommand("attacks", "honest posts and alerts while one host attacks the cluster"),
    "rules": Subcommand("rules", "time and memory for a pass of 100 rules"),
    "tenants": Subcommand("tenants", "signed tokens for 5,000 tenants: cost, memory and fairness"),
    "interfaces": Subcommand("interfaces", "CPU time per record of each way into and out of the log"),
    "receipts": Subcommand("receipts", "time to fetch and verify a receipt"),
    "evidence": Subcommand("evidence", "time and memory to export and verify an evidence file"),
    "archive": Subcommand("archive", "archiving, verifying and searching an archive"),
    "sweep": Subcommand("sweep", "throughput while retention deletes records"),
    "files": Subcommand("files", "import of large and small local files, compared with the previous release"),
    "bucket": Subcommand("bucket", "import of many small objects, compared with the previous release"),
    "deploy": Subcommand("deploy", "playbook run times, compared with the previous release"),
    "compare": Subcommand("compare", "comparison of two commits or checkouts"),
    "others": Subcommand("others.command", "comparison with etcd, PostgreSQL and Redis"),
}
