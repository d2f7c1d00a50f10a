-- Functions for the forward activity: `begin` before the call, `remember` during it, `finish` after it. The function for
-- `begin` is named `begin_step`, because psql takes that word in a dump for the start of a block.
--
-- `begin`, `remember` and `finish` each lock the saga's row in their first declaration, read the step in a later one,
-- and write with `store` (journal.sql). Declarations run in order, so the lock must stay first. The `finish_*` and
-- `with_*` helpers write nothing: they return the step's new row. `was` or `old_step` is the row as it was read, and
-- `become` or `new_step` the row to store. A step that has no row yet has a null key and a null state.
--
-- The columns of `effect` that these functions reason about:
--
--     unproven  The attempts that have begun, and of which no report has shown whether they had an effect.
--     landing   The latest in-flight deadline of those attempts. Until then, one of them can still take effect.
--     fenced    No further attempt may begin.
--     found     A lookup or a retry only found the effect, so one of the unproven attempts has made it. This column
--               has nothing to do with PL/pgSQL's variable FOUND, which this file does not use.
--     changed   False if the external state already matched the request, so that there is nothing to undo.
--     dirty     The step took effect more than once, so it needs a further undo.
--     repeat    When a call may follow an unproven attempt: immediately ('deduplicated' by the provider), after the
--               deadline and a lookup ('looked_up'), or 'never'.
--
-- tests/rescind/ledger/rules/forward.txt and late_attempts.txt state these rules as short sequences of calls.

-- The `blocked` result that names the saga for which a step must wait, or null. A step that takes no locks still
-- respects those that other sagas hold. `dump_isolation` in _locks.py builds `isolation`: `declared` has the paths that
-- the saga must already hold, `resources` those that the step uses, and `locks` those that it takes.
create or replace function find_resource_blocker(saga_id text, effect_key text, isolation jsonb) returns jsonb
language plpgsql as $$
declare
    paths text[] := json_texts(isolation -> 'resources');
begin
    if isolation ? 'declared' and lacks_locks(saga_id, json_texts(isolation -> 'declared')) then
        return jsonb_build_object('answer', 'blocked', 'reason', 'not_held', 'saga', saga_id, 'state', 'open');
    elsif paths is null then
        return null;
    end if;
    -- The latches last until the commit, so no other saga takes a lock between this check and `grant_locks` in `begin`.
    perform latch_paths(paths, isolation ? 'locks' or isolation -> 'detects_conflicts' = 'true');
    return coalesce(
        case when isolation ? 'locks' then find_lock_blocker(saga_id, effect_key, paths)
             else find_holder(saga_id, paths, false) end,
        find_restorer(saga_id, paths, nextval('turn')));
end $$;

-- The saga that had already undone an effect with the ID that this step returned, or null. `finish` records it only for
-- a result that no lookup could check.
create or replace function undone_by(e effect) returns text language sql immutable as $$
    select e.facts ->> 'undone_by'
$$;

-- Whether an equal call of the workflow ID is left to an operator. A loop that tries again makes a new step, in this
-- saga or in another, and nothing could take a second payout back. A stuck step is known to have taken effect, so it
-- counts only in its own run, and only unless an explicit key says that this saga is other work.
create or replace function has_unresolved_equal(saga_id text, run text, request_digest text, other_digests jsonb)
returns boolean language plpgsql stable as $$
declare
    has_explicit_key boolean := coalesce(key_of(saga_id), '+') not like '+%';
begin
    return exists (
        select from effect as e
        where stage = 'unresolved' and is_under(saga, workflow_of(saga_id)) and workflow_of(saga) = workflow_of(saga_id)
          and (digest = request_digest or other_digests ? digest)
          and (state = 'in_doubt' or (calling_run(e) = run and not has_explicit_key)));
end $$;

-- Record an attempt before it makes its call. `place` is the step's position in the saga, `ttl` the seconds in which
-- the attempt can take effect, and `run` the calling Temporal run. `Ledger.begin` describes the members of `options`.
--
-- The member `answer` of the result is one of these, which _results.py describes:
--
--     go       The attempt is recorded, and may make its call. No other answer records an attempt.
--     replay   The step has already returned this result.
--     busy     An earlier attempt is still in flight, or an operator holds the step.
--     blocked  Another saga goes first.
--     refused  The step must not be called, for the reason `why`.
--
-- The order of the checks decides which answer the caller gets: the first that has one wins. The one exception is in
-- part 2. A return does not roll back what a check wrote, and these checks write:
--
--     Part 1  deletes the saga's stall if the step waits for its holder.
--     Part 2  `admit_execution` can make the saga the owner of its workflow ID.
--     Part 3  `find_resource_blocker` changes no row, but holds its latches until the commit.
--     Part 4  `consume_approval` marks the approval as used, so no refusal may follow it.
create or replace function begin_step(
    saga_id text, caller_epoch int, effect_key text, place int[], tool_name text, tool_version int,
    tool_repeat text, request_digest text, request_body jsonb, ttl float8, run text, approval jsonb, options jsonb
) returns jsonb language plpgsql as $$
declare
    old_saga saga := enter_in_sync(saga_id, caller_epoch);
    new_saga saga := old_saga;
    old_step effect := find_effect(saga_id, effect_key);
    new_step effect := old_step;
    all_proven boolean := old_step.unproven = '{}';  -- also true for a first attempt
    must_look_up boolean := not all_proven and old_step.repeat is not distinct from 'looked_up';
    -- An empty digest matches any request: the step is new, or its row was made without `begin`. `digests` has the
    -- digests of this request under other encryption keys.
    same_request boolean :=
        old_step.digest in ('', request_digest) or coalesce(options -> 'digests' ? old_step.digest, false);
    isolation jsonb := options -> 'isolation';
    -- Only a step that starts afresh waits for other sagas.
    must_check_isolation boolean :=
        isolation is not null and all_proven and not old_step.fenced and old_step.state is distinct from 'applied';
    early_answer jsonb;
    locked_names jsonb;
begin
    -- 1. The saga must be open, and no operator may be doing the step's work (holds.sql).
    if old_saga.state <> 'open' then
        return answer_after_seal(old_saga, old_step, run, same_request);
    elsif has_forward_hold(old_step) then
        if waits_for_holder(old_saga, old_step) then
            delete from stall where saga = saga_id and kind = 'unfinished';  -- a workflow is running the saga again
            -- A rejection could start a fallback, so only a caller that is known to wait for the operator gets one.
            if same_request and options ? 'waits_on_failure' then
                early_answer := rejection('fenced', 'effect', old_step.state);
            else
                early_answer := '{"answer": "busy", "wait": 5}';
            end if;
            return early_answer || jsonb_build_object('hold', current_hold(old_step));
        end if;
        new_step.facts := old_step.facts - 'hold' - 'was_with_operator';  -- the hold is no longer in force
    end if;

    -- 2. Earlier sagas of the same workflow ID must not be in the way (restarts.sql). A saga that has an outstanding
    -- step has passed this check, and its successors wait for it.
    --
    -- A `blocked` answer from `admit_execution` is kept in `early_answer` until the end of part 3, which it skips. The
    -- refusals of this part take precedence over it.
    if is_nothing_outstanding(saga_id) then
        early_answer := case when must_check_isolation then admit_execution(saga_id, isolation ->> 'replaces') end;
        if has_predecessor_in_doubt(saga_id) then
            return rejection('sibling_in_doubt', 'saga', old_saga.state);
        end if;
    end if;
    -- A saga with a generated key ('+...') and no pivot so far must not begin a call to the tool that is the pivot of
    -- an unfinished sibling. For example, it may open a ticket about an unfinished payment, but must not pay again.
    -- The `strpos` test spares other sagas the cost of `key_of`.
    if strpos(saga_id, '~+') > 0 and old_step.key is null and old_saga.pivots is null then
        if key_of(saga_id) like '+%'
            and exists (select from unfinished_siblings(saga_id) as s where (standing_pivot(s)).tool = tool_name)
        then
            return rejection('sibling_unfinished', 'saga', old_saga.state);
        end if;
    end if;

    if old_step.key is null and options ? 'rejects_equal_call' then
        if has_unresolved_equal(saga_id, run, request_digest, options -> 'digests') then
            return rejection('equal_call_unresolved', 'effect', 'absent');
        end if;
    end if;

    -- 3. The step's resources must be free, and the rules for a repeated call must allow it (repeats.sql).
    if early_answer is null and must_check_isolation and isolation ?| '{declared,resources}' then
        early_answer := find_resource_blocker(saga_id, effect_key, isolation);
    end if;
    if early_answer is null
        and (old_step.key is not null or old_saga.pivots is not null or options ? 'equal_steps')
    then
        early_answer :=
            answer_in_open_saga(old_saga, old_step, effect_key, place, run, request_digest, same_request, options);
    end if;
    if early_answer is not null then
        return early_answer;
    end if;

    -- 4. The approval is consumed last, so that an attempt which does not start leaves it unused.
    if jsonb_typeof(approval) = 'object' then  -- an approval request; a string is a pre-approval
        approval := consume_approval(effect_key, approval ->> 'digest', run);  -- its approvers, for the journal
        if approval is null then
            return rejection('not_approved', 'effect', coalesce(old_step.state, 'absent'));
        end if;
    end if;

    -- 5. Record the attempt.
    if all_proven then
        -- No earlier attempt had an effect, so the row starts afresh. Only what is copied from `old_step` survives.
        new_step := blank_effect();
        new_step.key := effect_key;
        new_step.saga := saga_id;
        new_step.seq := place;
        new_step.tool := tool_name;
        new_step.version := tool_version;
        new_step.repeat := tool_repeat;
        new_step.digest := request_digest;
        new_step.request := request_body;
        new_step.attempt := old_step.attempt;
        new_step.unmade := old_step.unmade;
        if old_step.facts ? 'lookup_outage' then  -- the wait for the lookup before the call spans attempts
            new_step.facts := jsonb_build_object('lookup_outage', old_step.facts -> 'lookup_outage');
        end if;
        if old_step.facts ? 'call_failures' and same_request then  -- this fact has the first call's baseline
            new_step := with_facts(new_step, jsonb_build_object('call_failures', old_step.facts -> 'call_failures'));
        end if;
        if old_step.facts ? 'was_absent' and same_request then  -- the next attempt's lookup may be down
            new_step := with_facts(new_step, '{"was_absent": true}');
        end if;
        new_step.permanent := isolation ->> 'permanent';
        new_step.detects_conflicts := isolation ->> 'detects_conflicts';
        new_step.first_turn := case when isolation is not null then nextval('turn') end;
        if isolation ? 'resources' then
            new_step.resources := json_texts(isolation -> 'resources');
            locked_names := grant_locks(saga_id, effect_key, isolation -> 'locks');
        end if;
    end if;
    if options ? 'waits_on_failure' or (old_step.state = 'intended' and old_step.facts ? 'waits_on_failure') then
        new_step := with_facts(new_step, '{"waits_on_failure": true}');
    end if;
    new_step.origin := coalesce(new_step.origin, options -> 'origin');
    new_step.state := 'intended';
    new_step.attempt := new_step.attempt + 1;
    new_step.unproven := new_step.unproven || new_step.attempt;
    new_step := with_deadline(new_step, new_step.attempt, ttl);
    new_saga.owner := run;
    new_saga.labels := coalesce(old_saga.labels, options -> 'labels');
    new_saga.min_version := greatest(
        old_saga.min_version, (options ->> 'min_version')::int,
        case when locked_names is not null then 5 end);  -- the version that added locks
    -- `withdraw_attempt` finds this entry by its `call_id`, and `count_unknown_attempts` reads `run` and
    -- `activity_attempt`.
    new_saga := store('begin', old_saga, new_saga, old_step, new_step, jsonb_build_object(
        'run', run, 'approval', approval, 'locked', locked_names, 'call_id', options -> 'call_id',
        'activity_attempt', options -> 'activity_attempt'));
    if old_saga.pivots is not null then  -- a reset may have continued the saga
        delete from stall where saga = saga_id and kind = 'unfinished';
        perform close_request(saga_id, effect_key, 'expired');
    end if;
    return jsonb_build_object(
        'answer', 'go', 'attempt', new_step.attempt, 'tries', new_step.attempt - coalesce(new_step.unmade, 0),
        'ask', must_look_up, 'proven', all_proven, 'before', new_step.before,
        'unanswered_for', case when must_look_up then seconds_unanswered(old_step) end);
end $$;

-- Store the before-image that an attempt has read, and return the image that the ledger keeps. An earlier attempt's
-- image stays while that attempt is unproven, because a retry may have read the earlier attempt's write. The result is
-- `stale`, and nothing is stored, if another saga's undo may have changed the resources since the step began.
--
-- `options` has the `fields` of a `SetFields` image, and the inferred `resources` of a tool that declares none.
create or replace function remember(
    saga_id text, caller_epoch int, effect_key text, attempt_n int, before_image jsonb, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.key is null or was.state <> 'intended' or was.fenced or attempt_n <> all (was.unproven) then
        raise 'Attempt % of % must not act: the effect is % or being settled. Nothing was changed.',
            attempt_n, effect_key, coalesce(was.state, 'not recorded') using errcode = 'RS002';
    end if;
    if was.before is null or was.unproven = array[attempt_n] then
        become.before := before_image;
        -- `begin` did not know these resources, so it could not check them for a running undo.
        if was.first_turn is not null and was.resources is null and options ? 'resources' then
            become.resources := json_texts(options -> 'resources');
            perform latch_paths(become.resources, true);
            if find_restorer(saga_id, become.resources, was.first_turn) is not null then
                return '{"before": null, "stale": true}';
            end if;
        end if;
        -- The step's first image renews its first turn, which orders it after the writes that it read (conflicts.sql).
        if become.resources is not null then
            become.first_turn := case when was.before is null then nextval('turn') else was.first_turn end;
            become.fields := json_texts(options -> 'fields');
        end if;
        -- Unless the tool has chosen otherwise, the undo checks for conflicts if the step sets known fields, or runs
        -- under one of its saga's locks. A step without resources counts as running under any of them.
        if become.fields is not null
            or exists (select from unnest(become.resources) as path where holds_lock(saga_id, path))
            or (become.resources is null and exists (select from resource_lock where saga = saga_id))
        then
            become.detects_conflicts := coalesce(was.detects_conflicts, true);
        end if;
        perform store('remember', entered, entered, was, become, jsonb_build_object('attempt', attempt_n));
    elsif before_image = (was.before || '{"rescind_indeterminate": true}') then
        -- A retry may add this one member to the kept image. It tells the lookup that the provider may still complete
        -- a request. The Stripe tool writes it as `IndeterminateDraft` (rescind/tools/stripe/_models.py).
        become.before := before_image;
        perform store('remember', entered, entered, was, become, jsonb_build_object('attempt', attempt_n));
    end if;
    return jsonb_build_object('before', become.before);
end $$;

-- The step after learning that an unproven attempt may have acted, although a retry, a lookup or an undo had already
-- counted it as over. The attempt stays in flight for `seconds`, so that only a later lookup can settle the step.
create or replace function with_late_attempt(e effect, attempt_n int, seconds float8) returns effect
language plpgsql as $$
begin
    e := with_deadline(e, attempt_n, seconds);
    -- An early retry is expected to overlap, and is already reported as a possible duplicate.
    if e.repeat = 'looked_up' and (e.facts ? 'is_early_retry') is not true then
        e := with_facts(e, jsonb_build_object('late_attempt', attempt_n));
    end if;
    if e.state in ('absent', 'undone') then
        e.state := 'in_doubt';
        e.fenced := true;
    elsif e.state in ('undoing', 'stuck') and e.undo_try > 0 then  -- `undo_finish` puts the step in doubt
        e := with_facts(e, jsonb_build_object('overlapped_undo', e.undo_try));
    end if;
    return e;
end $$;

-- Apply `with_late_attempt` to the latest unproven attempt, with the step's current deadline. This is for an overlap
-- that is revealed by the report of another attempt or of an undo.
create or replace function with_overlap(e effect) returns effect language sql as $$
    select with_late_attempt(e, e.unproven[cardinality(e.unproven)], seconds_until(e.landing))
$$;

-- The step after an attempt reports 'applied'. `attempt_changed` is false if the external state already matched the
-- request. `attempt_found` means that the attempt made no call, because its lookup found the effect.
--
-- Cases 2 and 4 compare `result_body` with stored results, although equal results have different ciphertexts. That
-- works because part 1 of `finish` has replaced a result that a lookup found with the ciphertext that `settle` stored.
--
-- A report can be resent, and can arrive after a retry, a lookup, an undo or an operator's decision. The first case
-- that fits decides, and each has one `return`. Only a step that was applied or resolved before can reach cases 1 to 6.
--
--     Case  The report                                                  What is recorded
--     1     was resent                                                  nothing
--     2     is of the effect that a lookup found                        the attempt is proven; `found` is cleared
--     3     only saw an effect that has been undone since               the attempt is proven
--     4     is of a found effect, after a second one was reported       the attempt is proven
--     5     is of a call that the provider may not have deduplicated    the attempt stays unproven
--     6     is any other for a step that is applied, undoing or stuck   a second effect makes the step `dirty`
--     7     is for a step in any other state, which is the usual case   the step becomes 'applied'
--
-- Cases 2 to 4 show no new effect, so they remove the attempt with `finish_nothing`. If a late report changes a saga
-- that has ended, `store` reopens the saga or escalates the step.
create or replace function finish_applied(
    was effect, attempt_n int, result_body jsonb, attempt_changed boolean, attempt_found boolean
) returns effect language plpgsql as $$
declare
    become effect := without_attempt(was, attempt_n);
    is_first_report boolean := attempt_n = any (was.unproven);
    made_effect boolean := attempt_changed and not attempt_found;
    other_unproven int[] := become.unproven;
    -- A retry began before this report, and its lookup may have missed this effect. The retry may then make a second
    -- effect, which cases 2 and 7 record with `with_overlap`.
    is_overtaken boolean :=
        made_effect and was.repeat is not distinct from 'looked_up' and attempt_n < any (other_unproven);
    -- The step was undone, although another attempt may have put it in doubt since.
    was_undone boolean :=
        has_had_undo(was) and attempt_n <= was.attempt and was.state in ('undone', 'in_doubt', 'absent');
    -- Each of these is set in the one case that needs it, so that the usual case does not pay for it.
    matches_found_result boolean;
    explained_attempts int;
    is_second_effect boolean;
    may_follow_undo boolean;
begin
    if was_undone or was.state in ('undone', 'resolved', 'applied', 'undoing', 'stuck') then
        -- Case 1: the report was resent.
        if not is_first_report then
            return was;
        end if;

        -- Case 2: a lookup found this attempt's effect. Either no other attempt can have made that effect, or the
        -- results do not differ. In the latter case, the other attempts stay unproven.
        matches_found_result := made_effect and was.repeat = 'looked_up' and was.state <> 'resolved'
            and coalesce(result_body = was.result, true);
        if was.found and (other_unproven = '{}' or matches_found_result) then
            become := finish_nothing(was, attempt_n, final => false);
            become.found := false;
            become.result := coalesce(was.result, result_body);
            if is_overtaken then
                become := with_overlap(become);
            end if;
            return become;
        end if;

        -- Case 3: a retry made no call, and saw the effect that has been undone since. If that effect does not explain
        -- every other unproven attempt, the retry may have seen a new effect instead, so the step is in doubt.
        if was_undone and attempt_found then
            become := finish_nothing(was, attempt_n, final => false);
            explained_attempts := case when was.found then 1 else 0 end;
            if was.state = 'undone' and cardinality(other_unproven) > explained_attempts then
                become := with_overlap(become);
            end if;
            return become;
        end if;

        -- Case 4: a lookup found this attempt's effect, but another attempt has since reported a different one, which
        -- cleared `found`. For example, the lookup finds the payment A, attempt 2 reports B, and attempt 1 reports A.
        -- Both of these must hold:
        --
        -- - This result is not B. B is the first of `other_results`, until the undo of A makes it the step's result.
        -- - This result is the one that `settle` stored, which only the journal is sure to have still.
        if was.repeat = 'looked_up' and result_body <> coalesce(was.facts #> '{other_results,0}', was.result) and exists (
            select from journal
            where saga = was.saga and event = 'settle' and body ->> 'key' = was.key and body #> '{effect,result}' = result_body
        ) then
            return finish_nothing(was, attempt_n, final => false);
        end if;
    end if;

    if was.state in ('applied', 'undoing', 'stuck') then
        -- Case 5: the step is retried as if the provider deduplicated it, but that is not certain. The attempt stays
        -- unproven, so that the undo checks for a duplicate. It has ended, so its deadline is now.
        if made_effect and was.repeat = 'deduplicated' and (was.origin ->> 'may_duplicate')::boolean then
            become := was;
            become.found := false;
            return with_deadline(become, attempt_n, 0);
        end if;

        -- Case 6: the step keeps its state and result. A call that the provider does not deduplicate has made a second
        -- effect. Any call may have made one once the undo has begun, because a provider may then forget the key.
        is_second_effect := made_effect and was.repeat is distinct from 'deduplicated';
        may_follow_undo := made_effect and was.state <> 'applied' and was.undo_try > 0;
        become.dirty := was.dirty or is_second_effect or may_follow_undo;
        if is_second_effect then  -- each effect is undone with its own result: see `undo_finish`
            become := with_facts(become, jsonb_build_object('other_results',
                coalesce(was.facts -> 'other_results', '[]') || jsonb_build_array(result_body)));
        end if;
        become.changed := was.changed or attempt_changed;
        become.found := was.found and not made_effect;
        return become;
    end if;

    -- Case 7: the step becomes applied. It is usually 'intended'. In any other state the report is late, so the step is
    -- fenced. If this attempt changed nothing, the effect may be that of another unproven attempt, and needs an undo.
    become.fenced := was.fenced or was.state <> 'intended';
    become.state := 'applied';
    become.result := coalesce(result_body, was.result);
    become.changed := attempt_changed or other_unproven <> '{}';
    become.found := other_unproven <> '{}' and not made_effect;
    become.error := null;
    become.facts := was.facts - 'undo';  -- a compensation that has returned did not undo this effect
    if was.state not in ('intended', 'in_doubt') then
        -- A lookup, an undo or an operator has dealt with the other attempts.
        become.facts := become.facts - 'late_attempt';
    elsif is_overtaken then
        become := with_overlap(become);
    end if;
    return become;
end $$;

-- The step after an attempt reports 'unknown'. The attempt stays unproven, and can take effect for `late` more seconds.
create or replace function finish_unknown(was effect, attempt_n int, late float8) returns effect
language plpgsql as $$
declare
    -- A lookup found the effect, and no other attempt can have made it.
    made_found_effect boolean := was.found and was.unproven = array[attempt_n];
begin
    if attempt_n <> all (was.unproven) then  -- the attempt's outcome is already known
        return was;
    elsif made_found_effect and was.state in ('undone', 'resolved') then  -- its effect has been dealt with
        return was;
    -- The report contradicts nothing if the attempt's effect is on record, if an operator has resolved the step, or if
    -- this is the latest attempt of an unsettled step. It only replaces the deadline that `begin` set.
    elsif made_found_effect or was.state = 'resolved'
        or (was.state in ('intended', 'in_doubt') and attempt_n = was.attempt)
    then
        return with_deadline(was, attempt_n, late);
    end if;
    -- A retry, a lookup or an undo has gone ahead as if this attempt were over.
    return with_late_attempt(was, attempt_n, late);
end $$;

-- The step after an attempt reports that it had no effect. `final` means that it will not be retried. The report proves
-- nothing about other attempts, so the step is cleared only if none is unproven, and no retry can follow.
create or replace function finish_nothing(was effect, attempt_n int, final boolean) returns effect
language plpgsql as $$
declare
    become effect := was;
begin
    if attempt_n <> all (was.unproven) then
        return was;
    end if;
    become := without_attempt(was, attempt_n);
    if become.unproven = '{}' and (
        was.state = 'in_doubt' or (was.state = 'intended' and (final or was.fenced))
    ) then
        become.state := cleared_state(was);
    end if;
    return become;
end $$;

-- The step after a report from an attempt that was in flight when an operator kept the saga's effects. The step stays
-- resolved, and a known outcome is added to the text of its restoration.
create or replace function finish_kept(was effect, attempt_n int, attempt_outcome text, result_body jsonb, late float8)
returns effect language plpgsql as $$
declare
    become effect := without_attempt(was, attempt_n);
begin
    if attempt_n <> all (was.unproven) or attempt_outcome = 'unknown' then
        return finish_unknown(was, attempt_n, late);
    end if;
    become.result := coalesce(was.result, result_body);
    become.restoration := was.restoration || jsonb_build_object('detail', format(
        '%s; attempt %s has since reported %s', was.restoration ->> 'detail', attempt_n,
        case attempt_outcome when 'applied' then 'its effect' else 'that it had no effect' end));
    return become;
end $$;

-- The row for a report whose step has none, because the ledger was restored from a backup. The step is in doubt even if
-- the attempt applied it, because the request that an undo needs is lost.
create or replace function finish_unrecorded(
    saga_id text, effect_key text, place int[], attempt_n int, attempt_outcome text, late float8
) returns effect language plpgsql as $$
declare
    become effect := blank_effect();
begin
    become.key := effect_key;
    become.saga := saga_id;
    become.seq := place;
    become.state := 'in_doubt';
    become.fenced := true;
    become.attempt := attempt_n;
    if attempt_outcome = 'unknown' then
        become.unproven := array[attempt_n];
        become.landing := in_seconds(late);
    end if;
    return become;
end $$;

-- Record an attempt's outcome. The report is accepted from any caller in any epoch, because it describes what has
-- already happened externally. Workers resend it after a lost response, so it must never count twice. `attempt_outcome`
-- is one of these:
--
--     applied  The effect exists. `finish_applied` describes `attempt_changed` and `attempt_found`.
--     unknown  The attempt may have had an effect.
--     nothing  The attempt had no effect, and may be retried.
--     refused  The attempt had no effect, and is not retried.
--     unmade   The attempt made no call, so it does not count as one of the step's tries.
--
-- `late` is the number of seconds in which the provider may still act on the request, or on a copy of it.
-- `Ledger.finish` describes the members of `options`.
create or replace function finish(
    saga_id text, effect_key text, place int[], attempt_n int, attempt_outcome text, result_body jsonb,
    attempt_changed boolean, attempt_found boolean, late float8, error_text text, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
    undone_by_saga text;
begin
    -- 1. Cases 2 and 4 of `finish_applied` compare results, but equal results have different ciphertexts. If the
    -- digests show that a lookup found this result, continue with the ciphertext that the lookup stored. The worker
    -- sends both digests only if it encrypts: see `_digest_result` in worker/runtime/_ledger.py.
    if options #>> '{facts,result_digest}' = was.facts ->> 'found_digest' then
        result_body := coalesce((
            select body #> '{effect,result}' from journal
            where saga = saga_id and event = 'settle' and body ->> 'key' = effect_key
              and body #> '{effect,facts,found_digest}' = was.facts -> 'found_digest'
            order by n limit 1), result_body);
    end if;

    -- 2. Compute the step's new row.
    if was.key is null then
        if attempt_outcome in ('nothing', 'refused', 'unmade') then
            return jsonb_build_object('state', 'absent', 'unproven', '{}'::int[]);
        end if;
        become := finish_unrecorded(saga_id, effect_key, place, attempt_n, attempt_outcome, late);
        become.result := result_body;
    elsif is_kept(was) then
        become := finish_kept(was, attempt_n, attempt_outcome, result_body, late);
    elsif attempt_outcome = 'applied' then
        become := finish_applied(was, attempt_n, result_body, attempt_changed, attempt_found);
    elsif attempt_outcome = 'unknown' then
        become := finish_unknown(was, attempt_n, late);
    else
        become := finish_nothing(was, attempt_n, final => attempt_outcome = 'refused');
        if attempt_outcome = 'unmade' and become is distinct from was then
            become.unmade := coalesce(was.unmade, 0) + 1;
        end if;
    end if;

    -- 3. Add the attempt's evidence and store the row, unless the report has changed nothing.
    if become is distinct from was then
        become.error := coalesce(error_text, become.error);
        become.fingerprint := coalesce(become.fingerprint, options ->> 'fingerprint');
        if options ? 'facts' then
            become := with_facts(become, nullif((options -> 'facts') - 'result_digest', '{}'));
        end if;
        if options ? 'is_unchecked' and was.key is not null then
            -- For example, a provider that deduplicates by order number returns the payment that a saga has refunded.
            undone_by_saga := find_undone_effect(saga_id, effect_key, become.fingerprint, options ? 'with_purged') ->> 'saga';
            if undone_by_saga is not null then  -- the fact names that saga without its namespace
                become := with_facts(become,
                    jsonb_build_object('undone_by', regexp_replace(undone_by_saga, '^[^/]*/', '')));
            end if;
        end if;
        if become.state = 'applied' and become.error is null and has_possible_duplicate(become) then
            -- The SQL views show a possible duplicate only through this text.
            become.error := 'an earlier attempt has an unknown outcome, so the step may have taken effect twice';
        end if;
        if attempt_outcome = 'unknown' and options -> 'is_answered' = 'true' then
            -- The attempt has no request that is still on its way: see `seconds_unanswered`.
            become := with_facts(become, jsonb_build_object(
                'answered', coalesce(was.facts -> 'answered', '[]') || to_jsonb(attempt_n)));
        elsif attempt_outcome = 'applied' and late > 0 and not attempt_found then
            -- The client may have sent the request twice, and the first copy can still arrive.
            become := with_facts(become, jsonb_build_object('copy_deadline', in_seconds(late)));
        end if;
        if was.state = 'absent' and become.state <> 'absent' then  -- the step had not failed after all
            become.facts := become.facts - 'has_failed';
        end if;
        entered := store('finish', entered, entered, was, become,
            jsonb_build_object('attempt', attempt_n, 'outcome', attempt_outcome));
        if is_failed(was) and not is_failed(become) then  -- no operator needs to decide about the failure any more
            perform close_request(saga_id, effect_key, 'used');
        end if;
    end if;
    return jsonb_build_object('state', become.state, 'unproven', become.unproven, 'undone_by', undone_by(become),
        'is_held', has_forward_hold(become));
end $$;

-- Record that an attempt made no call, because the response of its `begin` or `undo_begin` never arrived.
create or replace function withdraw_attempt(saga_id text, effect_key text, call_id text) returns jsonb
language plpgsql as $$
declare
    entry journal;
begin
    perform enter(saga_id, null);  -- waits for that call, if it is still committing
    select * into entry from journal where saga = saga_id and body ->> 'call_id' = call_id order by n desc limit 1;
    if entry.event = 'begin' and entry.body -> 'effect' ? 'attempt' then
        perform finish(saga_id, effect_key, (known_effect(saga_id, effect_key)).seq,
            (entry.body -> 'effect' ->> 'attempt')::int, 'unmade', null, true, false, 0, null, '{}');
    elsif entry.event = 'undo_begin' and (entry.body -> 'effect' ->> 'undo_try')::int > 0 then
        perform undo_finish(saga_id, effect_key, (entry.body -> 'effect' ->> 'undo_try')::int, 'unmade', null, null);
    end if;
    return '{}';
end $$;
