-- Functions for a workflow that undoes a step, or calls a compensation, itself.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows. names.sql describes saga IDs.
--
-- The `root` is a workflow's saga without a key. The ID of each sibling adds '@' and an execution, or '~' and a key. An
-- effect's key is its saga's ID without the namespace, followed by the step. These examples are in sort order:
--
--     Saga ID            Effect key
--     ns/order/R         order/R/charge#1        the root
--     ns/order/R@E       order/R@E/charge#1      a retry or a cron run
--     ns/order/R~gift    order/R~gift/charge#1   a saga with the key 'gift'
--
-- The range bounds below rely on the order '/' < '0' < '@' < '~', and on no saga's key starting with '~'. So 'order/R0'
-- follows the root's own steps, and 'order/R~~' follows those of all siblings.
--
-- tests/rescind/ledger/rules/own_undo.txt states the rules.

-- Whether the saga has a key, or belongs to a retry or a cron run. One workflow can have very many of these. This
-- function and the next define the index effect_sibling, so see indexes.sql before changing them.
create or replace function is_sibling(saga_id text) returns boolean language sql immutable as $$
    select split_part(saga_id, '/', -1) like any ('{%~%,%@%}')
$$;

-- The index key of a tool within all sagas that share a first run.
create or replace function tool_hash(saga_id text, tool text) returns bigint language plpgsql immutable as $$
begin
    return rescind.workflow_hash(saga_id, split_part(rescind.execution_of(saga_id), '@', 1) || '/' || tool);
end $$;

-- The keys of the siblings' steps that began after a turn. With `only_ended`, it is enough to return those that are
-- cleared or whose undo has begun. An index on `state` would make every undo write more, so a running undo is found
-- through its saga.
create or replace function find_sibling_keys(root text, tools text[], after_turn bigint, only_ended boolean)
returns setof text language sql stable as $$
    -- Probe the index effect_sibling once for each tool and each value of `has_ended`. That value is true, and also
    -- false unless `only_ended`. The conditions must repeat the index's expressions in indexes.sql exactly, or the
    -- search reads the whole table. A step without a turn counts as the latest.
    select key from unnest(tools) as wanted, (select true union select only_ended) as kinds (has_ended), lateral (
        select key from effect
        where is_sibling(saga) and tool_hash(saga, tool) = tool_hash(root, wanted)
          and (restoration is not null or stage = 'cleared') = has_ended
          and coalesce(first_turn, 9223372036854775807) > after_turn offset 0) as found
    union all
    -- Add the running undos of the siblings that are unfinished.
    select key from (
        select id from saga where state in ('open', 'sealed', 'unwinding') and id > root || '@' and id < root || '~~'
        union
        select id from saga where part <> '{}' and id > root || '@' and id < root || '~~') as unfinished,
        lateral (select key from effect where saga = unfinished.id and state = 'undoing' offset 0) as found
    where only_ended
$$;

-- The effects of some tools, after the key `after`, in all sagas of the workflow whose saga without a key is `root`.
-- `selection` may list the wanted `states`, and have the keys of steps that they began `later_than` or `earlier_than`.
-- A step whose turn is not recorded passes both comparisons.
create or replace function list_workflow_effects(root text, tools text[], after text, row_limit int, selection jsonb)
returns jsonb language plpgsql stable as $$
declare
    later_than_turn bigint := (select first_turn from effect where key = selection ->> 'later_than');
    earlier_than_turn bigint := (select first_turn from effect where key = selection ->> 'earlier_than');
    only_ended boolean := coalesce(selection -> 'states' <@ '["undoing", "undone", "resolved"]', false);
    root_name text := substr(root, strpos(root, '/') + 1);
    sibling_keys text[];
begin
    perform admit_writer(root, null);  -- the caller acts on the result
    -- The index narrows the search to `sibling_keys`, but every page reads all of them. With ten pages or more it is
    -- cheaper to read the workflow's steps once, in order, so the keys are then discarded.
    if (only_ended or later_than_turn is not null) and not is_sibling(root) and has_index('effect_sibling') then
        sibling_keys := array(
            select * from find_sibling_keys(root, tools, coalesce(later_than_turn, 0), only_ended) limit 10 * row_limit);
        sibling_keys := case when cardinality(sibling_keys) < 10 * row_limit then sibling_keys end;
    end if;
    return jsonb_build_object('effects', array(
        select summarize_effect(e) || jsonb_build_object(
            'saga', (e).saga, 'request', (e).request, 'result', (e).result, 'grade', (e).restoration ->> 'grade',
            'state', known_state(e), 'is_in_doubt', (e).state = 'in_doubt')
        -- The first branch reads the root's steps, and the siblings' too if `sibling_keys` is null. Otherwise the
        -- second reads those. The root's steps sort first, so the whole is in the order of the keys, as paging needs.
        from (
            (select e from effect as e
             where key > greatest(after collate "C", root_name)
               and key < root_name || case when sibling_keys is null then '~~' else '0' end
             order by key)
            union all
            (select e from effect as e
             where key = any (array(select one from unnest(sibling_keys) as one where one > after collate "C"))
             order by key)
            offset 0) as found
        where (e).tool = any (tools) and workflow_of((e).saga) = workflow_of(root)
          -- Only a test that is false rejects a step. A test is null if `selection` omits its member, or if either
          -- of the compared steps has no turn.
          and ((selection -> 'states') ? known_state(e)
               and (e).first_turn > later_than_turn and (e).first_turn < earlier_than_turn) is not false
        limit row_limit));
end $$;

-- Record that the workflow has called `compensation` itself, in a way that may undo the effects with these `keys`.
--
-- - An effect that is already undone may have been compensated twice. Its restoration is replaced with the parameter
--   `repeated`, a whole `Restoration` that says so, and its key is returned. The grade 'residue' is not replaced,
--   because it is the graver finding. Neither is 'nothing', which means that no compensation was needed.
-- - An effect whose undo may still follow gets the facts `overlapping_call` and `overlapping_arguments`.
--
-- `calls` is a JSON array with one element, which has the digests of the call's arguments. By comparing them, the undo
-- may rule out that the call concerned its effect (`drop_unrelated_overlap`). The element is null if there are none.
create or replace function record_overlapping_call(
    root text, keys text[], compensation text, repeated jsonb, calls jsonb
) returns jsonb language plpgsql as $$
declare
    chosen record;
    repeated_keys text[] := '{}';
    entered saga;
    was effect;
    become effect;
begin
    perform admit_writer(root, null);
    for chosen in
        select saga, key from effect where key = any (keys) and workflow_of(saga) = workflow_of(root) order by key
    loop
        entered := enter(chosen.saga, null);
        was := known_effect(chosen.saga, chosen.key);
        become := was;
        if known_state(was) = 'undone' and was.changed and was.restoration ->> 'grade' not in ('residue', 'nothing') then
            become.restoration := repeated;
            repeated_keys := repeated_keys || was.key;
        end if;
        if was.state in ('absent', 'undone', 'resolved') or is_no_op(was) then
            null;  -- no undo will follow
        elsif was.facts -> 'overlapping_call' is null then
            become := with_facts(
                become, jsonb_build_object('overlapping_call', compensation, 'overlapping_arguments', calls));
        -- A further call is appended, unless an earlier one has no digests: the undo can never rule that one out. The
        -- condition is null, with the same result, if the call was recorded without this fact.
        elsif not ((was.facts -> 'overlapping_arguments') @> '[null]') then
            become := with_facts(
                become, jsonb_build_object('overlapping_arguments', (was.facts -> 'overlapping_arguments') || calls));
        end if;
        if become is distinct from was then
            perform store('record_facts', entered, entered, was, become);
        end if;
    end loop;
    return jsonb_build_object('keys', repeated_keys);
end $$;

-- Mark applied effects of an open saga that compensate each other as undone, all or none. Return whether they are.
create or replace function cancel_out(saga_id text, keys text[], restoration_body jsonb) returns jsonb
language plpgsql as $$
declare
    this saga := known_saga(saga_id);
    was effect;
    become effect;
begin
    if this.state = 'open' and cardinality(keys) = (
        select count(*) from effect
        where saga = saga_id and key = any (keys) and state = 'applied' and not dirty
          and not is_held_by_pivot(this, effect, '{}')
          and (unproven = '{}' or (origin ->> 'may_duplicate')::boolean is not true)
    ) then
        for was in select * from effect where saga = saga_id and key = any (keys) order by seq desc loop
            become := was;
            become.state := 'undone';
            become.fenced := true;
            become.restoration := restoration_body;
            this := store('undo_finish', this, this, was, become, '{"try": 0, "outcome": "undone"}');
        end loop;
    end if;
    return jsonb_build_object('is_undone', cardinality(keys) = (
        select count(*) from effect where saga = saga_id and key = any (keys) and state = 'undone'));
end $$;

-- Let the workflow undo some effects of its sealed or committed saga. As `part`, they are left to the sweeper if the
-- workflow ends first. Record nothing if the saga is in another state, or if the undo would wait for a lock of the same
-- workflow, which may be waiting for the undo.
create or replace function request_undo(saga_id text, keys text[]) returns jsonb language plpgsql as $$
declare
    this saga := known_saga(saga_id);
    requested saga;
    holder text;
    was effect;
begin
    if this.state not in ('sealed', 'committed') then
        return '{"is_requested": false}';
    end if;
    select l.saga into holder
    from effect as e, unnest(json_keys(locks_to_retake(saga_id, e))) as wanted, overlapping_locks(wanted) as l
    where e.saga = saga_id and e.key = any (keys) and not is_no_op(e) and l.state = 'held' and l.saga <> saga_id
      and workflow_of(l.saga) = workflow_of(saga_id) and execution_of(l.saga) = execution_of(saga_id)
    limit 1;
    if found then
        return jsonb_build_object('is_requested', false, 'lock_holder', holder);
    end if;
    for was in
        select * from effect
        where saga = saga_id and key = any (keys) and state not in ('absent', 'undone', 'resolved')
          and (key <> all (this.part) or facts -> 'undo_requested' is null)
        order by seq
    loop
        requested := this;
        requested.part := array_remove(this.part, was.key) || was.key;
        this := store('record_facts', this, requested, was, with_facts(was, '{"undo_requested": true}'));
    end loop;
    return '{"is_requested": true}';
end $$;
