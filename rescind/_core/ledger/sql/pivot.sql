-- The calls that announce a saga's pivot, and that stop a saga or end a step past it. pivot_state.sql defines when a
-- saga "goes forward", and when a step is pending.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows.
--
-- tests/rescind/ledger/rules/pivot.txt states the rules.

-- Record that a pending step has become complete ('applied') or has come to nothing ('absent').
create or replace function end_pending_step(
    line_event text, this saga, was effect, verdict text, result_body jsonb, options jsonb
) returns effect language plpgsql as $$
declare
    become effect := with_facts(was, options -> 'facts');
begin
    become.state := verdict;
    become.result := case verdict when 'applied' then result_body end;
    become.fingerprint := null;
    if verdict = 'applied' then
        become := with_found_fingerprint(become, options ->> 'fingerprint');
        become.fingerprint := coalesce(become.fingerprint, was.fingerprint);
    end if;
    become.found := was.found and verdict = 'applied';
    become.error := case verdict when 'absent' then 'the step was pending, and its lookup no longer finds an effect' end;
    become.facts := become.facts - 'is_pending' - case verdict when 'applied' then 'has_failed' else '' end;
    perform store(line_event, this, this, was, become);
    perform close_request(this.id, was.key, 'used') where verdict = 'applied';
    return find_effect(this.id, was.key);
end $$;

-- End the step's waiting request, if it has one. The caller has locked the saga, and has stored its own changes.
create or replace function close_request(saga_id text, effect_key text, new_state text) returns void language plpgsql as $$
declare
    this saga := (select s from saga as s where id = saga_id);
    was gate := (select g from gate as g where key = effect_key and state = 'waiting');
    become gate := was;
begin
    if was.key is not null then
        become.state := new_state;
        perform store_approval('expire', this, this, was, become);
    end if;
end $$;

-- Announce a call to the pivot. The saga must be able to commit as it is, because it cannot go back afterwards. The
-- answer `sealed` only accepts the call, and does not change the saga's state.
create or replace function declare_pivot(saga_id text, caller_epoch int, effect_key text, keys_digest text)
returns jsonb language plpgsql as $$
declare
    entered saga := enter_in_sync(saga_id, caller_epoch);
    is_known boolean := effect_key = any (entered.pivots);
    obstacle jsonb;
begin
    if is_known and (entered.state <> 'open' or goes_forward(entered)) then  -- repeated after a reset
        return '{"answer": "sealed"}';
    -- The call was made before the workflow had a pivot, and a reset repeats it. A rejection would undo the shipment.
    elsif (find_effect(saga_id, effect_key)).state in ('intended', 'applied', 'in_doubt')
        and entered.state in ('open', 'sealed', 'committed')
    then
        null;
    else
        obstacle := case entered.state when 'open' then find_seal_obstacle(entered, keys_digest)
            else rejection('saga_not_open', 'saga', entered.state) end;
    end if;
    if obstacle is null and entered.state <> 'committed' then
        perform add_pivot(entered, effect_key, 'pivot');
    end if;
    return coalesce(obstacle, '{"answer": "sealed"}');
end $$;

-- Add a key to the saga's `pivots`, and return whether it is new. The caller has locked the saga's row.
create or replace function add_pivot(entered saga, effect_key text, line_event text) returns boolean language plpgsql as $$
declare
    this saga := entered;
begin
    if effect_key = any (this.pivots) then
        return false;
    end if;
    this.pivots := this.pivots || effect_key;
    perform store(line_event, entered, this, null, null);
    return true;
end $$;

-- Restore an announcement that a history shows. Outside a repair, which restores the steps too, the ledger has also lost
-- whatever followed, so the call may have been made.
create or replace function restore_pivot(saga_id text, caller_epoch int, effect_key text, place int[]) returns jsonb
language plpgsql as $$
declare
    is_lost boolean := add_pivot(enter(saga_id, caller_epoch), effect_key, 'repair');
begin
    if is_lost and caller_epoch <> -1 then
        perform mistrust(saga_id, effect_key, place, 0, 'the ledger has lost its record of this call to the pivot');
    end if;
    return note_loss(split_part(saga_id, '/', 1), is_lost);
end $$;

-- Add an announcement whose activity has not succeeded. It may only have waited for the ledger, so it is no evidence of a loss.
create or replace function assume_pivot(saga_id text, effect_key text) returns jsonb language plpgsql as $$
begin
    return jsonb_build_object('changed', add_pivot(enter(saga_id, -1), effect_key, 'repair'));
end $$;

-- Record that no workflow will commit a saga that goes forward, and return whether its reconciliation has work to do.
--
-- The saga becomes unfinished only once no step is running. Otherwise an operator could capture a payment manually
-- while the workflow's call still captures it too. Until then, a step whose deadline has passed is marked
-- `is_orphaned`, so that the reconciliation settles it.
create or replace function stop_saga(saga_id text) returns jsonb language plpgsql as $$
declare
    this saga := enter(saga_id, 0);
    e effect;
    become effect;
begin
    if this.state <> 'open' or not goes_forward(this) then
        return '{"has_work": false}';
    end if;
    for e in select * from effect where saga = saga_id and state in ('intended', 'undoing') loop
        become := e;
        if e.state = 'undoing' then  -- by a savepoint
            become.state := 'stuck';
            become.error := coalesce(e.error, 'its workflow stopped during the undo');
        elsif e.landing < clock_timestamp() then
            become := with_facts(e, '{"is_orphaned": true}');
        end if;
        if become is distinct from e then
            this := store(case e.state when 'undoing' then 'give_up' else 'record_facts' end, this, this, e, become);
        end if;
    end loop;
    perform close_request(saga_id, key, 'expired') from gate where saga = saga_id and state = 'waiting';
    if not exists (select from effect where saga = saga_id and state = 'intended') then
        perform record_stall(saga_id, 'unfinished',
            format('%s is past its pivot, %s, and its block has ended without a commit',
                substr(saga_id, strpos(saga_id, '/') + 1), pivot_step(this)),
            'continue it with `rescind resume`, which checks that this is safe, or finish the work manually and run '
            '`rescind keep`, or reverse the whole saga with `rescind undo`');
    end if;
    return jsonb_build_object('has_work', has_stopped(this) or exists (
        select from effect where saga = saga_id and state = 'intended' and facts ? 'is_orphaned'));
end $$;

-- Whether the workflow must still wait for a lookup or an operator to decide about a step.
create or replace function is_step_undecided(this saga, e effect) returns boolean language sql stable as $$
    select e.state is not distinct from 'in_doubt' or holds_up_saga(this, e)
$$;

create or replace function is_undecided(saga_id text, caller_epoch int, effect_key text) returns jsonb
language plpgsql as $$
declare
    this saga := enter(saga_id, caller_epoch);
    e effect := find_effect(saga_id, effect_key);
begin
    return jsonb_build_object('is_undecided', is_step_undecided(this, e));
end $$;

-- Several sagas in one workflow ---------------------------------------------------------------------------------------

-- The earlier sagas without an explicit key that the workflow has left past their pivot. Generated keys start with '+'.
-- ',' is the character after '+', so the range has exactly those keys.
create or replace function unfinished_siblings(saga_id text) returns setof saga language sql stable as $$
    select * from saga as s
    where state in ('open', 'sealed', 'unwinding')
      and (id = unkeyed_id(saga_id) collate "C"
        or (id > (unkeyed_id(saga_id) || '~+') collate "C" and id < (unkeyed_id(saga_id) || '~,') collate "C"))
      and workflow_of(id) = workflow_of(saga_id)
      and started < coalesce((select started from saga where id = saga_id), 'infinity')
      and case when state = 'open' and goes_forward(s) then report is not null or has_stopped(s) end
$$;

create or replace function find_unfinished_sibling(saga_id text) returns jsonb language sql stable as $$
    select admit_writer(saga_id, null);  -- the caller acts on the result
    select jsonb_build_object('saga', coalesce((select min(id) from unfinished_siblings(saga_id)), ''))
$$;

-- Whether `keep` must leave the saga's workflow alone, also when the command is repeated.
create or replace function was_left_unfinished(saga_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('was_left', exists (select from saga as s where id = saga_id and has_stopped(s))
        or exists (select from journal where saga = saga_id and event = 'keep' and body ? 'was_unfinished'))
$$;
