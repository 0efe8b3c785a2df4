import pytest
from bucket import bucket_in


@pytest.fixture
def bucket(tmp_path_factory):
    with bucket_in(tmp_path_factory.mktemp("s3")) as started:
        yield started
