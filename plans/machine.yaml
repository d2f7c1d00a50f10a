# Run it with: python starter.py plan plans/machine.yaml
# A rollback terminates the machine at once, but takes five minutes to confirm that, because EC2's reads can lag.
goal: "Launch a build machine for the repository; terminate it if the repository is unavailable"
steps:
  - id: machine
    tool: vm.launch
    arguments: {name: build-1, image: ami-760aaa0f}

  - id: repository
    tool: git.find_branch
    needs: [machine]
    arguments: {remote: app, branch: main}

  # The machine fetches this commit at startup.
  - id: order
    tool: files.write
    arguments:
      folder: app
      path: build-1.txt
      text: {$join: [{$ref: machine.instance}, " runs ", {$ref: repository.commit}, "\n"]}
