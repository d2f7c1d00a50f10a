"""An activity that an application has already, as a tool: `undoable(charge, undo=refund)`."""
