# Run it with: python starter.py plan plans/environment.yaml --pre-approve chat.notify
goal: "Provision the environment blue (branch, bucket, schema, deployment) and notify the team"
steps:
  - id: branch
    tool: git.create_branch
    arguments: {remote: app, branch: env/blue, from_ref: main}

  - id: bucket
    tool: s3.create_bucket
    arguments: {bucket: env-blue}

  - id: schema
    tool: postgres.migrate
    arguments:
      database: app
      name: settings of blue
      up: CREATE TABLE "blue_settings" (name text PRIMARY KEY, value text)
      down: DROP TABLE "blue_settings"
      restores: exact

  - id: program
    tool: ecs.deploy
    needs: [branch, bucket, schema]
    arguments: {cluster: default, service: blue, image: "rescind-demo:1"}

  # This step is irreversible, so it runs last regardless of its position in the file.
  - id: announce
    tool: chat.notify
    arguments:
      webhook: ops
      text:
        $join:
          - "The environment blue is ready: "
          - {$ref: branch.branch}
          - " at "
          - {$ref: branch.commit}
          - ", files in "
          - {$ref: bucket.bucket}
