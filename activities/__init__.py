"""The steps of the example workflows, with one module per external system.

A step is a `Tool` that pairs up to three Temporal activities. The activity applies an effect, the compensation undoes
it, and the lookup finds out whether a call took effect when its response was lost.

    Step                Module              Activity            Compensation        Lookup

    ProvisionEnvironment
    1 CREATE_BRANCH     git_branches        create_branch       delete_branch       find_branch
    2 CREATE_BUCKET     s3_buckets          create_bucket       delete_bucket       find_bucket
    3 MIGRATE           postgres_schema     migrate             migrate_back        find_migration
      ADD_COLUMN        postgres_schema     add_column          drop_column         find_added_column
      RENAME_TABLE      postgres_schema     rename_table        rename_table_back   find_renamed_table
    4 DEPLOY_CONTAINER  docker_containers   deploy_container    restore_container   find_container
      DEPLOY_SERVICE    ecs_services        deploy_service      restore_service     find_service
    5 NOTIFY            chat                notify              -                   -

    FulfilOrder
    1 SET_STATUS        crm                 set_status          set_status_back     find_status
    2 CREATE_INVOICE    stripe_invoices     create_invoice      cancel_invoice      find_invoice
    3 SEND_EMAIL        smtp_emails         send_email          correct_email       -

    BookTrip
    1 BOOK_FLIGHT       flights             book_flight         cancel_flight       find_flight
    2 BOOK_ROOM         hotels              book_room           cancel_room         find_room
      BOOK_ROOM_BLIND   hotels              book_room_blind     cancel_room_blind   -
    3 SEND_EMAIL        smtp_emails         send_email          correct_email       -

A row without a number is a variant of the step above it. `NOTIFY` cannot be undone, so it needs approval. The steps
without a lookup are never repeated after an unknown outcome.

To write a step, copy `flights.py` and add the tool to `catalogue.py`, which the worker registers. To use one from
`rescind.tools`, copy `s3_buckets.py`. `payments.py` and `sms.py` have further tools for plans and agents,
`operations.py` notifies operators, and `settings.py` reads the providers' addresses.
"""

from temporalio import workflow

with workflow.unsafe.imports_passed_through():  # importable in the sandbox of a worker without the plugin
    from rescind._old_import_paths import install_aliases
    from rescind.tools._old_import_paths import ALIASES

install_aliases({**ALIASES, "activities.crm_find": "activities.crm.find"})
