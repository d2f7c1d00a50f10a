# Run it with: python starter.py plan plans/rename.yaml (requires a table named `orders`)
goal: "Rename the table orders to purchases and deploy the service that uses the new name"
steps:
  - id: table
    tool: postgres.rename_table
    arguments: {database: app, table: orders, to: purchases}

  - id: program
    tool: ecs.deploy
    needs: [table]
    timeout: 30
    arguments: {cluster: default, service: shop, image: "rescind-demo:1", healthy_within: 60}
