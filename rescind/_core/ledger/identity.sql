-- install before: people.sql
-- Verified identity. Workers verify proofs; the ledger stores them, and tells which namespaces need them.

-- Namespaces in which a worker has an operator policy. Workers renew the rows, so the table needs no journal.
create table if not exists verified_namespace (
    namespace  text primary key,
    renewed_at timestamptz not null default now()
);

-- A row outlasts its workers, so stopping them does not lift the requirement. Replacing them with workers that have no
-- policy does.
create or replace function renew_verification(namespace_id text, has_policy boolean) returns void
language plpgsql as $$
begin
    if not has_policy then
        delete from verified_namespace where namespace = namespace_id and renewed_at < now() - interval '10 seconds';
    elsif not exists (
        select from verified_namespace where namespace = namespace_id and renewed_at > now() - interval '3 seconds'
    ) then
        insert into verified_namespace values (namespace_id) on conflict (namespace) do update set renewed_at = now();
    end if;
end $$;

create or replace function requires_proof(namespace_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('required', exists (select from verified_namespace where namespace = namespace_id))
$$;

-- For the signatures that version 3 and 4 workers call. Temporal retries until a current worker receives the activity.
create or replace function reject_unverified(saga_id text) returns void language plpgsql as $$
begin
    if (requires_proof(split_part(saga_id, '/', 1)) -> 'required')::boolean then
        raise 'Decisions in this namespace need a verified identity; upgrade to Rescind 0.3.0 or later'
            using errcode = '55000';
    end if;
end $$;

create or replace function unverified(who text) returns jsonb language sql immutable as $$
    select jsonb_build_object('who', who, 'identity', 'unverified')
$$;

-- The author of the decision that consumed a proof.
create or replace function find_proof(saga_id text, proof_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('identity', (
        select jsonb_build_object(
            'name', body -> 'who', 'method', body -> 'identity', 'proof', body -> 'proof', 'policy', body -> 'policy')
        from journal where saga = saga_id and body -> 'proof' ->> 'id' = proof_id order by n limit 1))
$$;

select grant_to_workers('requires_proof', 'find_proof');
