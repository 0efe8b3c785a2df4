"""Orders the tests so that the step ends early."""

# The round trip takes a third of the time of all tests, so it begins at once. The test that follows it cannot be
# handed to another process, so that is the shortest.
FIRST = [
    "test_a_namespace_under_load_moves_to_everstep_and_back",
    "test_archives_keep_their_workflow_ids_and_their_parts",
]


def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: FIRST.index(item.name) if item.name in FIRST else len(FIRST))
