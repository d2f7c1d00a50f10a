"""Markers and digests that 0.2.0 wrote to external systems, results and heartbeats keep their values.

The snapshot only shows that a literal occurs somewhere, so each definition is pinned here. A path may follow a rename;
a value must not change.
"""

import hashlib
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest

from rescind.tools.docker.service import DeployContainer, _hash_container_config

pytestmark = pytest.mark.ci

MARKERS = {
    "rescind.tools.files._safe_file:_KEY_XATTR": "user.rescind.key",
    "rescind.tools.stripe._client:KEY_METADATA_FIELD": "rescind_key",
    "rescind.tools.docker._engine:KEY_LABEL": "rescind.key",
    "rescind.tools.docker._engine:REVISION_LABEL": "rescind.revision",
    "rescind.tools.docker._engine:SERVICE_LABEL": "rescind.service",
    "rescind.tools.ecs._read:KEY_TAG": "rescind:key",
    "rescind.tools.postgres._introspection:_QUALIFIED_DIGEST_PREFIX": "full:",
    "rescind.tools.s3._object_snapshot:KEY_METADATA": "rescind-key",
    "rescind.tools.s3.bucket:KEY_TAG": "rescind-key",
    "rescind.tools.ec2.instance:KEY_TAG": "rescind-key",
    "rescind._core.worker.runtime._attempt:_UNCOUNTED_ATTEMPTS_KEY": "rescind_idle",
}
QUERY_HASHES = {
    "rescind.tools.postgres._introspection:_TABLE_DEFINITIONS_QUERY": "8796db6349382894",
    "rescind.tools.postgres._introspection:_COLUMN_DIGEST_QUERY": "c29bbf2a06311ab1",
    "rescind.tools.postgres._schema_snapshot:_SCHEMA_OBJECTS_QUERY": "606942780c0629f4",
}


def test_markers_keep_released_values():
    """Lookups and compensations recognize what an earlier release created."""
    assert {path: resolve_name(path) for path in MARKERS} == MARKERS


@pytest.mark.parametrize("path", QUERY_HASHES)
def test_digest_query_text_matches_released_hash(path):
    """The query's text is pinned, because its digests contain object IDs and so have no fixed value."""
    assert hashlib.sha256(resolve_name(path).encode()).hexdigest()[:16] == QUERY_HASHES[path]


def test_container_revision_label_matches_released_hash():
    """The same deployment gets the same revision label."""
    client = SimpleNamespace(images={"shop:1": SimpleNamespace(id="sha256:1")})
    request = DeployContainer(
        service="shop", image="shop:1", command=["serve"], environment={"B": "2", "A": "1"}
    )
    assert _hash_container_config(client, request) == "8c59632655c0e53239f52c5456470dce"
