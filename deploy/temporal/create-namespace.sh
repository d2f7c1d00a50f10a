#!/bin/sh
# Creates the namespace or updates its retention period, then waits until it is usable. Idempotent.
# Requires TEMPORAL_ADDRESS (host:port), TEMPORAL_NAMESPACE and RETENTION (for example 720h).
set -eu
: "${TEMPORAL_ADDRESS:?}" "${TEMPORAL_NAMESPACE:?}" "${RETENTION:?}"

retry() {  # Runs a command until it succeeds, up to 60 times, one second apart.
    attempts=0
    until output=$("$@" 2>&1); do
        attempts=$((attempts + 1))
        if [ "$attempts" -ge 60 ]; then
            printf '%s\n' "$output" >&2
            echo "Gave up after 60 attempts: $*" >&2
            return 1
        fi
        sleep 1
    done
}

retry temporal operator cluster health

if temporal operator namespace describe --namespace "$TEMPORAL_NAMESPACE" >/dev/null 2>&1; then
    temporal operator namespace update --namespace "$TEMPORAL_NAMESPACE" --retention "$RETENTION"
else
    temporal operator namespace create --namespace "$TEMPORAL_NAMESPACE" --retention "$RETENTION"
fi

# A new namespace takes a few seconds to reach all of Temporal's services.
retry temporal workflow list --namespace "$TEMPORAL_NAMESPACE" --limit 1
echo "Namespace $TEMPORAL_NAMESPACE is ready at $TEMPORAL_ADDRESS."
