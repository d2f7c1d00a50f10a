-- Record that a workflow has compensated a step itself after the seal, so that no later undo repeats the compensation.
-- A step that may have a second effect stays applied.
create or replace function record_explicit_undo(saga_id text, effect_key text) returns jsonb language plpgsql as $$
declare
    entered saga;
    was effect;
    become effect;
begin
    if not exists (select from effect where saga = saga_id and key = effect_key) then  -- purged
        return '{"state": "applied"}';
    end if;
    entered := enter(saga_id, null);
    was := known_effect(saga_id, effect_key);
    become := was;
    if entered.state in ('sealed', 'committed') and was.state = 'applied' and not was.dirty
        and (was.unproven = '{}' or (was.origin ->> 'may_duplicate')::boolean is not true)
    then
        become.state := 'undone';
        become.fenced := true;
        become.restoration := '{"grade": "unverified", "detail": "the workflow called the compensation after the commit"}';
        perform store('undo_finish', entered, entered, was, become, '{"try": 0, "outcome": "undone"}');
    end if;
    return jsonb_build_object('state', become.state);
end $$;

select grant_to_workers('record_explicit_undo');
