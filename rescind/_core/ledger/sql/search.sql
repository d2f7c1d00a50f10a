-- Filtered lists of sagas, whose cost does not grow with the number of finished sagas.
--
-- A saga is live while it is unfinished, has an unresolved step or waits for the approval of an undo. Live sagas are few,
-- so each is tested against the filter. The others have rows in `saga_index`, which costs a running step no write.

create or replace function is_live(s saga) returns boolean language plpgsql stable as $$
begin
    return is_unfinished(s)
        or exists (select from effect where saga = s.id and stage = 'unresolved')
        or exists (select from gate where key = undo_approval_key(s.id) and saga = s.id and state = 'waiting');
end $$;

-- If a saga's labels are not recorded, the origins of its steps may still name their workflow.
create or replace function workflow_type_of(s saga) returns text language plpgsql stable as $$
begin
    return coalesce(s.labels ->> 'workflow_type', (
        select origin_of(e) ->> 'workflow_type' from effect as e
        where saga = s.id and split_part(s.id, '/', 1) || '/' || (origin_of(e) ->> 'workflow_id') = workflow_of(s.id)
        limit 1));
end $$;

-- The digests of the saga's reference, which is its short name by default, as in alerts. See `list_reference_keys`.
create or replace function reference_keys_of(s saga) returns text[] language plpgsql immutable as $$
begin
    return coalesce(json_texts(s.labels -> 'reference_keys'), array[left(encode(sha256(convert_to(
        concat_ws('~', substr(workflow_of(s.id), strpos(s.id, '/') + 1), key_of(s.id)), 'utf8')), 'hex'), 16)]);
end $$;

-- The tools of the steps that asked for approval, which have no effect yet. Some requests name theirs only in `shown`.
create or replace function asked_tools(saga_id text) returns text[] language plpgsql stable as $$
begin
    return array_remove(array(
        select coalesce(tool, shown ->> 'tool') from gate where saga = saga_id and key <> undo_approval_key(saga_id)), null);
end $$;

-- Names are hashed, because an index entry has a maximum size. `saga_index` stores the hashes, so a change to this
-- function, or to the terms in `index_saga`, hides the sagas that are already indexed.
create or replace function index_key(name text) returns bigint language sql immutable as $$
    select hashtextextended(name collate "C", 0)
$$;

-- Bring a saga's index rows up to date. The caller has locked the saga's row.
create or replace function index_saga(s saga) returns void language plpgsql as $$
begin
    delete from saga_index where saga = s.id;
    if not is_live(s) then
        with facts as materialized (
            select index_key(coalesce(workflow_type_of(s), '')) as workflow_type, saga_status(s) as status)
        insert into saga_index
        select s.id, index_key(term), workflow_type, status, s.started
        from facts, (
            select 'all'
            union select 'tool:' || tool from effect where saga = s.id
            union select 'tool:' || unnest(asked_tools(s.id))
            union select 'reference:' || unnest(reference_keys_of(s))) as terms (term)
        on conflict do nothing;
    end if;
end $$;

-- The kinds of indexed sagas under a term: each workflow type and status that occurs. The index is read once per kind.
create or replace function list_kinds(wanted bigint, only_type bigint) returns table (workflow_type bigint, status text)
language plpgsql stable as $$
declare
    kind record;
begin
    -- The two result columns are also the cursor. It starts at the lowest value, and each pass jumps to the next kind.
    workflow_type := coalesce(only_type, -9223372036854775807 - 1);
    status := '';
    loop
        select i.term, i.workflow_type, i.status into kind from saga_index as i
        where (i.term, i.workflow_type, i.status) > (wanted, list_kinds.workflow_type, list_kinds.status)
        order by i.term, i.workflow_type, i.status limit 1;
        exit when not found or kind.term <> wanted or kind.workflow_type <> only_type;
        workflow_type := kind.workflow_type;
        status := kind.status;
        return next;
    end loop;
end $$;

-- The index keys of the workflow types with this name in any case. The index has only hashes, so one saga of each kind
-- supplies its type's name.
create or replace function find_type_keys(type_name text) returns bigint[] language plpgsql stable as $$
begin
    return array(
        select distinct kind.workflow_type from list_kinds(index_key('all'), null) as kind
        where lower(type_name) = (
            select lower(workflow_type_of(s)) from saga as s where s.id = (
                select i.saga from saga_index as i
                where i.term = index_key('all') and i.workflow_type = kind.workflow_type and i.status = kind.status
                order by i.started desc limit 1)));
end $$;

-- The labels and summaries of the given sagas, in the given order. A reference is in Base64, so that a client without
-- its key can still read the list.
create or replace function describe_sagas(ids text[]) returns jsonb language plpgsql stable as $$
begin
    return jsonb_build_object('sagas', array(
        select jsonb_build_object(
            'id', s.id, 'state', s.state, 'epoch', s.epoch, 'owner', s.owner, 'started', s.started,
            'effects', effects + (
                select count(*) from find_unapproved(s) as g where not exists (select from effect where key = g.key)),
            'standing', standing, 'left_standing', left_standing,
            'has_unresolved_step', needs_person > 0, 'status', saga_status(s), 'grades', undo_grades(s.id),
            'has_possible_duplicate', exists (select from effect as e where e.saga = s.id and has_possible_duplicate(e)),
            'has_undone_result', exists (
                select from effect as e where e.saga = s.id and e.state = 'applied' and undone_by(e) is not null),
            'holders', array(
                select distinct current_hold(e) ->> 'who' from effect as e
                where e.saga = s.id and e.facts ? 'hold' and current_hold(e) is not null order by 1),
            'workflow_type', workflow_type_of(s), 'pivot', pivot_step(s),
            'reference', encode(convert_to((s.labels -> 'reference')::text, 'utf8'), 'base64'))
        from unnest(ids) with ordinality as wanted (id, place),
            lateral (select * from saga where id = wanted.id offset 0) as s,
            lateral (select * from sagas where id = wanted.id offset 0) as counted
        order by place));
end $$;

-- The newest of the sagas `ids` that meet the conditions of `find_saga_ids`. Each is tested, so they must be few.
create or replace function filter_saga_ids(
    ids text[], statuses text[], type_name text, tool_name text, reference_keys text[], since timestamptz,
    last_started timestamptz, last_id text, row_limit int
) returns text[] language plpgsql stable as $$
begin
    return array(
        with chosen as materialized (  -- otherwise the planner reads all sagas in the order of their start
            select s from saga as s where s.id = any (ids))
        select (s).id from (
            select s from chosen
            where (s).started between since and last_started and ((s).started < last_started or (s).id < last_id)
            order by (s).started desc, (s).id desc
            offset 0  -- sorts first, so that the tests below stop at a full page
        ) as newest_first
        where (reference_keys is null or reference_keys_of(s) && reference_keys)
          and (type_name is null or lower(workflow_type_of(s)) = lower(type_name))
          and (tool_name is null or (select true from effect where saga = (s).id and tool = tool_name limit 1)
              or tool_name = any (asked_tools((s).id)))
          and (statuses is null or saga_status(s) = any (statuses))
        limit row_limit);
end $$;

-- The newest sagas that started from `since` and before the position (`last_started`, `last_id`). Null matches any value.
create or replace function find_saga_ids(
    statuses text[], type_name text, tool_name text, reference_keys text[], since timestamptz,
    last_started timestamptz, last_id text, row_limit int
) returns text[] language plpgsql stable as $$
declare
    terms bigint[] := coalesce(
        (select array_agg(index_key('reference:' || digest)) from unnest(reference_keys) as digest),
        array[index_key(coalesce('tool:' || tool_name, 'all'))]);
    type_keys bigint[] := case when type_name is null then '{null}' else find_type_keys(type_name) end;
    live text[];
begin
    if num_nonnulls(statuses, type_name, tool_name, reference_keys) = 0 then
        return array(
            select id from saga where started between since and last_started and (started < last_started or id < last_id)
            order by started desc, id desc limit row_limit);
    end if;
    live := array(
        select id from saga where state in ('open', 'sealed', 'unwinding')
        union all select id from saga where part <> '{}'
        union all select saga from effect where stage = 'unresolved'
        union all (
            select saga from gate where state = 'waiting' and key like '%/undo' and key = undo_approval_key(saga)
            order by key));
    live := filter_saga_ids(live, statuses, type_name, tool_name, reference_keys, since, last_started, last_id, row_limit);
    return array(
        select id from (
            select id, started from saga where id = any (live)
            union
            select page.*
            from unnest(terms) as wanted, unnest(type_keys) as type_key, list_kinds(wanted, type_key) as kind, lateral (
                select i.saga, i.started from saga_index as i
                where i.term = wanted and i.workflow_type = kind.workflow_type and i.status = kind.status
                  and i.started between since and last_started and (i.started < last_started or i.saga < last_id)
                  and (reference_keys is null or tool_name is null or (
                      select true from saga_index where saga = i.saga and term = index_key('tool:' || tool_name)))
                order by i.started desc, i.saga desc limit row_limit) as page
            where statuses is null or kind.status = any (statuses)
        ) as matches order by started desc, id desc limit row_limit);
end $$;

create or replace function find_sagas(
    statuses text[], type_name text, tool_name text, reference_keys text[], since timestamptz,
    last_started timestamptz, last_id text, row_limit int
) returns jsonb language sql stable as $$
    select describe_sagas(find_saga_ids(statuses, type_name, tool_name, reference_keys, since, last_started, last_id, row_limit))
$$;

-- Like `find_sagas`, for the console. If `id_text` is given, an ID that has it counts like a matching reference. No index
-- serves that together with a filter, so this tests `scan_limit` IDs that start with the text, as many of the newest
-- sagas with that workflow ID, and as many of the newest that meet the filter. With `with_closed_cases`, a disputed step
-- or an unrepeated undo counts like one of the `statuses`.
create or replace function browse_sagas(
    statuses text[], type_name text, tool_name text, reference_keys text[], since timestamptz,
    last_started timestamptz, last_id text, row_limit int, id_text text, scan_limit int, with_closed_cases boolean
) returns jsonb language plpgsql stable as $$
declare
    matches text[] := find_saga_ids(statuses, type_name, tool_name, reference_keys, since, last_started, last_id, row_limit);
    closed_cases text[];
begin
    if id_text is not null then
        matches := matches || filter_saga_ids(
            list_prefixed_ids(id_text, '', scan_limit) || array(
                select id from list_namespaces(null) as space, newest_sagas(space || '/' || id_text, null, scan_limit)),
            statuses, type_name, tool_name, null, since, last_started, last_id, row_limit);
        matches := matches || array(
            select id from unnest(find_saga_ids(statuses, type_name, tool_name, null, since, last_started, last_id, scan_limit)) as id
            where id_contains(id, id_text) limit row_limit);
    end if;
    if with_closed_cases then
        closed_cases := array(
            select id from saga as s
            where id = any (array(select list_closed_cases()))
              and (reference_keys is null or reference_keys_of(s) && reference_keys or id_contains(id, id_text)));
        matches := matches || filter_saga_ids(closed_cases, null, type_name, tool_name, null, since, last_started, last_id, row_limit);
    end if;
    return describe_sagas(filter_saga_ids(matches, null, null, null, null, since, last_started, last_id, row_limit));
end $$;

-- The tools of running workers, unresolved steps and recent sagas, and those in `wanted` that any saga has used.
create or replace function list_tools(wanted text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('tools', array(
        select jsonb_array_elements_text(route -> 'tools') from worker_route
        union select tool from effect where stage = 'unresolved' and tool <> ''
        union select tool from effect
            where saga = any (array(select id from saga order by started desc limit 200)) and tool <> ''
        union select name from unnest(wanted) as name
            where find_sagas(null, null, name, null, '-infinity', 'infinity', '', 1) -> 'sagas' <> '[]'))
$$;

-- The number of unresolved steps of each tool, and of their sagas.
create or replace function count_unresolved(prefix text) returns jsonb language sql stable as $$
    select jsonb_build_object('tools', coalesce(jsonb_agg(found order by steps desc, tool), '[]'))
    from (
        select tool, count(*) as steps, count(distinct saga) as sagas from list_unresolved_steps()
        where starts_with(saga, prefix) and tool <> '' group by tool) as found
$$;

-- The sagas in which a tool has unresolved steps, newest first.
create or replace function list_unresolved_ids(prefix text, tool_name text) returns jsonb language sql stable as $$
    select jsonb_build_object('ids', array(
        select id from saga where id = any (array(
            select saga from list_unresolved_steps() where starts_with(saga, prefix) and tool = tool_name))
        order by started desc, id desc))
$$;
