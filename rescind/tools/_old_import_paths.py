"""Import paths of the ready-made tools up to 0.2.0, when they were in the example's `activities` package.

Only that package installs them.
"""

ALIASES = {
    "activities.billing": "rescind.tools.stripe",
    "activities.container": "rescind.tools.docker",
    "activities.container.service": "rescind.tools.docker.service",
    "activities.ecs": "rescind.tools.ecs",
    "activities.ecs.service": "rescind.tools.ecs.service",
    "activities.files": "rescind.tools.files.write",
    "activities.git": "rescind.tools.git",
    "activities.git.branch": "rescind.tools.git.branch",
    "activities.git.find": "rescind.tools.git.find",
    "activities.git_find": "rescind.tools.git.find",
    "activities.mail": "rescind.tools.smtp.send",
    "activities.mailbox": "rescind.tools.smtp.address",
    "activities.money": "rescind.tools.money",
    "activities.postgres": "rescind.tools.postgres",
    "activities.postgres.migration": "rescind.tools.postgres.migration",
    "activities.postgres.tables": "rescind.tools.postgres.tables",
    "activities.postgres_migration": "rescind.tools.postgres.migration",
    "activities.s3": "rescind.tools.s3",
    "activities.s3.bucket": "rescind.tools.s3.bucket",
    "activities.s3.find": "rescind.tools.s3.find",
    "activities.s3.object": "rescind.tools.s3.object",
    "activities.s3_bucket": "rescind.tools.s3.bucket",
    "activities.s3_find": "rescind.tools.s3.find",
    "activities.s3_object": "rescind.tools.s3.object",
    "activities.vm": "rescind.tools.ec2.instance",
    "activities.webhook": "rescind.tools.webhook.post",
}
