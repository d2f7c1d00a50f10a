-- Workers publish which queue they poll and for which tools, and read the same about the others.

create or replace function renew_route(namespace_id text, own jsonb) returns void language plpgsql as $$
declare
    route_id uuid := left(encode(sha256(convert_to(own::text, 'UTF8')), 'hex'), 32);
begin
    insert into worker_route (namespace, id, task_queue, route)
    select namespace_id, route_id, own ->> 'task_queue', own
    where not exists (select from worker_route
                      where namespace = namespace_id and id = route_id and renewed_at > now() - interval '3 seconds')
    on conflict (namespace, id) do update set renewed_at = now();
end $$;

-- Renew one process's routes and return those of the namespace's task queues with a companion, newest first. A route
-- outlasts a restart of its workers.
create or replace function exchange_routes(namespace_id text, own jsonb) returns jsonb language plpgsql as $$
begin
    perform renew_route(namespace_id, value) from jsonb_array_elements(own) order by value;  -- one lock order
    perform renew_verification(namespace_id, own @> '[{"has_policy": true}]');
    delete from worker_route where (namespace, id) in (
        select namespace, id from worker_route where renewed_at < now() - interval '2 minutes' for update skip locked);
    return (
        select jsonb_build_object('routes', coalesce(jsonb_agg(
            route || jsonb_build_object('is_live', renewed_at > now() - interval '10 seconds')
            order by renewed_at desc), '[]'))
        from worker_route where namespace = namespace_id and task_queue in (
            select task_queue from worker_route
            where namespace = namespace_id and route ->> 'polled_queue' <> task_queue));
end $$;

-- The routes that were renewed in the last `seconds`. Their workers are running, even if they are too busy to poll.
create or replace function list_live_routes(namespace_id text, seconds float8) returns jsonb language sql stable as $$
    select jsonb_build_object('routes', coalesce(jsonb_agg(route), '[]'))
    from worker_route where namespace = namespace_id and renewed_at > now() - make_interval(secs => seconds)
$$;
