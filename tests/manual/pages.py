"""Says which test runs the commands of each page, so that a new page with commands cannot go unnoticed."""

import pathlib
import re

DOCS = pathlib.Path(__file__).parents[2] / "docs"

# follow.py runs these.
FOR_OPERATORS = (
    "authentication.md",
    "backup.md",
    "disaster-recovery.md",
    "membership.md",
    "monitoring.md",
    "policy.md",
    "quotas.md",
    "repair.md",
    "tls.md",
)
# newcomer.py runs these.
TUTORIALS = ("getting-started.md", "http-api.md", "worker-deployments.md", "concurrency-limits.md", "trouble.md")
OVERVIEWS = ("concepts.md", "sizing.md", "production-checklist.md", "faq.md")

# No test in this folder runs these, for the given reason.
NOT_FOLLOWED = {
    "archive.md": "tests/archive runs its commands",
    "chaos.md": "injects faults for a minute",
    "development.md": "has alternative ways to start a server, not a procedure",
    "encryption.md": "tests/cluster/backup runs its commands",
    "install.md": "builds and installs packages",
    "kubernetes.md": "needs a Kubernetes cluster",
    "migration.md": "tests/migration runs its commands",
    "performance.md": "runs benchmarks for minutes",
    "quarantine.md": "needs a server with a bug",
    "reference/quarantine.md": "needs a server with a bug",
    "settings.md": "tests/migration runs its commands",
    "standby.md": "needs two clusters and a bucket",
    "upgrade.md": "scripts/upgrade runs its commands",
    "zones-and-regions.md": "injects faults into five nodes for half a minute",
}


def check_lists():
    """Fails unless the lists name exactly the pages that have commands, so that no page passes by having none."""
    listed = {*FOR_OPERATORS, *TUTORIALS, *OVERVIEWS, *NOT_FOLLOWED}
    with_commands = {
        str(page.relative_to(DOCS))
        for page in DOCS.rglob("*.md")
        if not page.is_relative_to(DOCS / "internals")
        and re.search(r"^ *(```(sh|bash|shell)$|\$ )", page.read_text(), re.MULTILINE)
    }
    problems = [f"FAIL: {page} has commands, but pages.py does not list it" for page in sorted(with_commands - listed)]
    problems += [f"FAIL: pages.py lists {page}, which has no commands" for page in sorted(listed - with_commands)]
    if problems:
        raise SystemExit("\n".join(problems))
