"""The rules that decide when notes, offers and undoable changes need approval."""
