-- Workers may only run functions, and readers may only select from views. See grants.sql.

revoke all on all tables in schema rescind from public;
revoke all on all functions in schema rescind from public;

select grant_to_workers(
    'begin', 'remember', 'finish', 'fence', 'settle', 'undo_begin', 'undo_finish', 'give_up', 'seal', 'unwind', 'part',
    'missing', 'report', 'promote', 'claim', 'resolve', 'outline', 'open_effects', 'desk', 'version', 'serves', 'sweep',
    'looked_at', 'list_sagas', 'sagas_of', 'open_tools', 'show', 'on_record', 'compare_watermark', 'bring_in_step',
    'mistrust', 'unattended', 'ask', 'look_at_gate', 'decide', 'gates');
