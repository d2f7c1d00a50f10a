-- Approval requests, which are rows of `gate`. `ask` creates a request as 'waiting'. `decide` makes it 'granted' or
-- 'rejected', and its deadline makes it 'expired'. A granted request becomes 'used' when it is consumed: by `begin` for
-- a step, and by `claim` for an undo after completion.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the request's. A request is
-- protected by the lock on its saga's row: see journal.sql.
--
-- tests/rescind/ledger/rules/approvals.txt states the rules.

-- The answer that reports a request: see `GateAnswer` in _results.py.
create or replace function approval_status(this gate) returns jsonb language sql volatile as $$
    select jsonb_build_object('answer', 'gate', 'state', this.state, 'given', this.given, 'refused', this.refused,
        'people', this.people, 'left', seconds_until(this.until))
$$;

create or replace function is_overdue(this gate) returns boolean language sql volatile as $$
    select this.state in ('waiting', 'granted') and this.until <= clock_timestamp()
$$;

-- The key of the approval request for an undo after completion. Keys have no namespace prefix.
create or replace function undo_approval_key(saga_id text) returns text language sql immutable as $$
    select substr(saga_id, strpos(saga_id, '/') + 1) || '/undo'
$$;

-- Whether approval can be requested: for a step while the saga is open, for an undo once it is committed.
create or replace function can_request_approval(this saga, effect_key text) returns boolean language sql immutable as $$
    select this.state = case effect_key when undo_approval_key(this.id) then 'committed' else 'open' end
$$;

-- Write an approval request's row and a journal entry with its changes.
create or replace function store_approval(
    line_event text, entered saga, this saga, was gate, become gate, detail jsonb default '{}'
) returns jsonb language plpgsql as $$
declare
    held_step effect :=
        (select e from effect as e where this.pivots is not null and key = become.key and has_forward_hold(e));
    released_step effect := held_step;
begin
    become := with_hold_deadline(become, held_step);
    -- The workflow moves on, which ends a forward hold. If it has only stopped, the work is still the holder's.
    if held_step.key is not null and become.state <> 'waiting' and (line_event <> 'expire' or is_overdue(was)) then
        released_step.facts := held_step.facts - 'hold';
        this := store('record_facts', entered, this, held_step, released_step);
        entered := this;
    end if;
    insert into gate select become.*
    on conflict (key) do update set
        digest = become.digest, run = become.run, shown = become.shown, people = become.people,
        lasts = become.lasts, asked = become.asked, until = become.until, given = become.given,
        refused = become.refused, state = become.state, past = become.past, tool = become.tool;
    perform store(line_event, entered, this, null, null, detail || jsonb_build_object(
        'gate', become.key, 'approval', changes(to_jsonb(was), to_jsonb(become) - 'key' - 'saga')));
    return approval_status(become);
end $$;

-- The IDs of the decisions on an approval request.
create or replace function decision_ids(this gate) returns text[] language sql immutable as $$
    select coalesce(array_agg(decision ->> 'word'), '{}')
    from jsonb_array_elements(this.given || coalesce(this.refused, '[]')) as decision
$$;

-- Request approval, and return the request's status or a rejection. `needed` is the number of approvers, `seconds` the
-- time that they have, and `for_people` what they are shown.
--
-- An applied effect needs no approval. An identical request is reused if it is still unconsumed or belongs to this run.
-- A request that has changed, or that another run consumed, starts over.
--
-- If `options` has `failed_at`, the step at that position has failed, and the request is whether to call it again. That
-- is after the pivot, unless `options` has `is_before_undo`. Such a request with 0 `seconds` has expired, which is how
-- a workflow withdraws it.
create or replace function ask(
    saga_id text, caller_epoch int, effect_key text, asking_run text, asked_digest text, needed int,
    seconds float8, for_people jsonb, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    this saga := entered;
    was gate;
    become gate;
    step effect := find_effect(saga_id, effect_key);
    failed_position int[] := json_texts(nullif(options -> 'failed_at', 'null'));
    is_withdrawn boolean := failed_position is not null and seconds = 0;
    is_applied boolean := step.state = 'applied' and failed_position is null;
    is_held boolean := waits_for_holder(this, step);
    recalled_state text := case when this.pivots is not null and not is_held
        then recall_decision(this, effect_key, asking_run, asked_digest, failed_position is not null) end;
    is_sealed boolean := this.state in ('sealed', 'committed');
begin
    select * into was from gate where key = effect_key;
    if recalled_state is not null then
        -- An approval of the old arguments does not cover corrected ones, so then its approvers are left out.
        return case when was.state = recalled_state and was.digest = asked_digest then approval_status(was)
            else jsonb_build_object(
                'answer', 'gate', 'state', recalled_state, 'given', '[]'::jsonb, 'refused', null,
                'people', needed, 'left', 0) end;
    elsif not (can_request_approval(this, effect_key) or (is_sealed and is_applied is true)) then
        -- A run that was reset to before the commit gets the same rejection, as it gets the same results.
        return case when is_sealed and was.digest = asked_digest and was.state in ('rejected', 'expired')
            and effect_key <> undo_approval_key(saga_id)
            then approval_status(was) else rejection('saga_not_open', 'saga', this.state) end;
    -- A restore has lost the pivot, so no alert would be sent.
    elsif failed_position is not null and this.pivots is null and options ->> 'is_before_undo' is distinct from 'true' then
        return rejection('keys_differ', 'saga', this.state);
    elsif this.owner is null and has_predecessor_in_doubt(saga_id) then
        return rejection('sibling_in_doubt', 'saga', this.state);
    elsif is_applied or (is_held and failed_position is null) then  -- `begin` starts no attempt of either
        return jsonb_build_object('answer', 'gate', 'state', 'granted', 'given', '[]'::jsonb, 'refused', null,
            'people', needed, 'left', 0);
    end if;
    if was.digest = asked_digest and not is_overdue(was) and not (is_withdrawn and was.state = 'waiting')
        and (was.state in ('waiting', 'granted') or was.run = asking_run) then
        return approval_status(was);
    end if;
    -- The values are in the order of the columns of `gate`.
    become := row(effect_key, saga_id, asked_digest, asking_run, for_people, needed, seconds, clock_timestamp(),
        in_seconds(seconds), '[]'::jsonb, null, 'waiting', was.past || decision_ids(was), options ->> 'tool');
    if failed_position is not null then
        if is_withdrawn then
            become.state := 'expired';
        elsif not is_held and may_call_again(step, was, asking_run) then
            become.state := 'granted';
        end if;
        delete from stall where saga = saga_id and kind = 'unfinished';
        this := store('record_facts', entered, this, step, with_facts(
            case when step.key is null then tombstone(saga_id, effect_key, failed_position) else step end,
            '{"has_failed": true}'));
        entered := this;
    -- After a reset, a step that had failed asks for a new approval, perhaps of another amount. That must not pass for
    -- the question whether to repeat the old call, which `resume --tool` answers unseen.
    elsif step.state = 'absent' and is_failed(step) then
        this := store('record_facts', entered, this, step,
            jsonb_populate_record(step, jsonb_build_object('facts', step.facts - 'has_failed')));
        entered := this;
    end if;
    if this.state = 'open' then
        this.owner := asking_run;
        this.labels := coalesce(this.labels, nullif(options -> 'labels', 'null'));
    end if;
    return store_approval('ask', entered, this, null, become);
end $$;

-- Return the status of an approval request, marking it expired if its deadline has passed.
create or replace function look_at_gate(saga_id text, caller_epoch int, effect_key text) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    was gate;
    become gate;
begin
    select * into strict was from gate where key = effect_key and saga = saga_id;
    if not is_overdue(was) then
        return approval_status(was);
    end if;
    become := was;
    become.state := 'expired';
    return store_approval('expire', entered, entered, was, become);
end $$;

-- Record a decision once per ID (`word`). A resend after a lost response returns the current status and never applies
-- to a later request. `author` has the journal fields `who`, `identity`, `proof` and `policy`.
create or replace function decide(
    saga_id text, caller_epoch int, effect_key text, seen_digest text, verdict text, who text, note text, word text,
    author jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    decision jsonb := jsonb_strip_nulls(
        (author - 'proof') || jsonb_build_object('note', note, 'word', word, 'at', clock_timestamp()));
    detail jsonb := author || jsonb_build_object('note', note);
    step effect := find_effect(saga_id, effect_key);
    hold jsonb := case when has_forward_hold(step) then current_hold(step) end;
    was gate;
    become gate;
begin
    select * into was from gate where key = effect_key and saga = saga_id;
    if was.key is null or was.digest <> seen_digest or word = any (was.past) then
        return rejection('approval_changed', 'saga', entered.state);
    elsif word = any (decision_ids(was)) then
        return approval_status(was);
    elsif not can_request_approval(entered, effect_key) then
        return rejection('saga_not_open', 'saga', entered.state);
    elsif is_overdue(was) or was.state = 'expired' then
        return rejection('approval_expired', 'saga', entered.state);
    elsif was.state <> 'waiting' then
        return rejection('approval_decided', 'saga', entered.state);
    -- Nothing can void a pending bank transfer that has no compensation, so a second call could pay twice.
    elsif verdict = 'approve' and step.permanent and is_pending(entered, step) then
        return rejection('still_pending', 'saga', entered.state);
    elsif hold is not null then
        return rejection('not_fitting', 'saga', entered.state) || jsonb_build_object('hold', hold);
    end if;
    become := was;
    if verdict = 'reject' then
        become.state := 'rejected';
        become.refused := decision;
        return store_approval('reject', entered, entered, was, become, detail);
    elsif decision ? 'policy' then  -- under another policy, or none, the same approver may have had another name
        become.given := jsonb_path_query_array(was.given, '$[*] ? (@.policy == $policy)', decision);
    end if;
    if exists (
        select from jsonb_array_elements(become.given) as g where lower(trim(g ->> 'who')) = lower(trim(who))
    ) then
        return rejection('approved_twice', 'saga', entered.state);
    end if;
    become.given := become.given || decision;
    if jsonb_array_length(become.given) >= was.people then
        become.state := 'granted';
        become.until := in_seconds(was.lasts);
        -- The next call has a new name. Without a pivot, nothing else keeps a reset from making it under the old one too.
        if waits_before_undo(entered, step) then
            perform fence(saga_id, caller_epoch, effect_key, step.seq, '{}');
            entered := enter(saga_id, caller_epoch);
        end if;
    end if;
    return store_approval('approve', entered, entered, was, become, detail);
end $$;

-- Consume an approval for a run, which covers that run's retries of the same effect. Return the approvers, or null if
-- there is no valid approval.
create or replace function consume_approval(effect_key text, begun_digest text, begun_run text) returns jsonb
language plpgsql as $$
declare
    was gate;
begin
    select * into was from gate where key = effect_key;
    if was.digest is distinct from begun_digest then
        return null;
    elsif was.state = 'used' and was.run = begun_run then
        return was.given;
    elsif was.state <> 'granted' or is_overdue(was) then
        return null;
    end if;
    update gate set state = 'used', run = begun_run where key = effect_key;
    return was.given;
end $$;

-- The requests that can still be decided. A terminated workflow's request stays 'waiting' forever, so the search starts
-- from the deadline.
create or replace function pending_gates(prefix text) returns setof gate language plpgsql stable as $$
begin
    return query
        select * from (
            select * from gate where state is not distinct from 'waiting' and until > now() order by until offset 0) as g
        where starts_with(saga, prefix) and (select can_request_approval(s, g.key) from saga as s where id = g.saga);
end $$;

-- Pending approval requests, oldest first. Those about failed steps follow, so that they crowd out no approval.
create or replace function gates(prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('gates', coalesce(jsonb_agg(found order by has_failed, asked), '[]'))
    from (
        select g.saga, g.key, g.digest, g.shown, g.people, g.asked, g.until, g.given,
            (waiting_for(g.saga, false))[:20] as blocked,
            (select is_failed(effect) from effect where key = g.key) is true as has_failed
        from pending_gates(prefix) as g where g.until > clock_timestamp()
        order by has_failed, g.asked
        limit row_limit
    ) as found
$$;
