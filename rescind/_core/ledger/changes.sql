-- Lists the sagas under an ID prefix as a history. A change's ID is the rest of the saga ID, up to the next slash.

-- The IDs of the sagas that have effects, highest first. Each branch reads a range of the primary key.
create or replace function change_ids(prefix text, ids text[], since text, before text, row_limit int)
returns setof text language plpgsql stable as $$
begin
    if ids is null then
        return query
            select s.id from saga as s
            where s.id > (prefix || coalesce(since, '')) collate "C"
              and s.id < (prefix || coalesce(before, chr(127))) collate "C"
              and split_part(substr(s.id, length(prefix) + 1), '/', 1) <> coalesce(since, '')
              and (select true from effect where saga = s.id limit 1)  -- EXISTS could be planned as a hash join
            order by s.id desc limit row_limit;
    else
        return query
            select distinct s.id
            from unnest(ids) as wanted
            join saga as s on s.id >= (prefix || wanted) collate "C" and s.id < (prefix || wanted || '0') collate "C"
            where split_part(substr(s.id, length(prefix) + 1), '/', 1) = wanted
              and (select true from effect where saga = s.id limit 1)
            order by s.id desc limit row_limit;
    end if;
end $$;

-- Like `show` for each change, but without the journal, before-images, results and large requests.
create or replace function list_changes(prefix text, ids text[], since text, before text, row_limit int)
returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(jsonb_build_object(
        'id', s.id, 'state', s.state, 'epoch', s.epoch, 'owner', s.owner, 'part', s.part, 'report', s.report,
        'started', s.started, 'min_version', s.min_version, 'journal', '[]'::jsonb,
        'effects', (
            select jsonb_agg(jsonb_build_object(
                'key', key, 'seq', seq, 'tool', tool, 'version', version, 'repeat', repeat, 'digest', digest,
                'request', if_small(request), 'state', e.state, 'fenced', fenced, 'attempt', attempt,
                'unproven', unproven, 'before', null, 'result', null, 'changed', changed, 'found', e.found,
                'undo_try', undo_try, 'dirty', dirty, 'restoration', restoration, 'error', error, 'origin', origin
            ) order by seq, key)
            from effect as e where e.saga = s.id)
    ) order by s.id desc), '[]'))
    from saga as s where s.id = any (array(select change_ids(prefix, ids, since, before, row_limit)))
$$;

-- The saga that holds a lock for which an undo of this saga would wait.
create or replace function undo_lock_holder(saga_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('saga', find_holder(saga_id, json_keys(locks_to_retake(saga_id)), true) ->> 'saga')
$$;

select grant_to_workers('list_changes', 'undo_lock_holder');
