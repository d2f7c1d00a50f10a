"""The example application's tools, with one module or package per external system."""

from temporalio import workflow

with workflow.unsafe.imports_passed_through():  # importable in the sandbox of a worker without the plugin
    from rescind._old_import_paths import install_aliases

# Import paths of earlier releases.
install_aliases(
    {
        "activities.crm_find": "activities.crm.find",
        "activities.git_find": "activities.git.find",
        "activities.postgres_migration": "activities.postgres.migration",
        "activities.s3_bucket": "activities.s3.bucket",
        "activities.s3_find": "activities.s3.find",
        "activities.s3_object": "activities.s3.object",
    }
)
