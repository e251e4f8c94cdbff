"""List peers, and accept or ignore unknown nodes."""
