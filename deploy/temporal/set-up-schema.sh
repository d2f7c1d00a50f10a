#!/bin/sh
# Creates Temporal's two databases and migrates their schemas to this image's version. Idempotent.
# Connects with SQL_HOST, SQL_PORT, SQL_USER, SQL_PASSWORD and SQL_PLUGIN.
set -eu

schema=/etc/temporal/schema/postgresql/v12

migrate_database() {  # Arguments: database name, schema directory.
    temporal-sql-tool --db "$1" create-database
    temporal-sql-tool --db "$1" setup-schema --version 0.0
    temporal-sql-tool --db "$1" update-schema --schema-dir "$schema/$2/versioned"
}

migrate_database temporal temporal
migrate_database temporal_visibility visibility
echo "Temporal's databases are up to date."
