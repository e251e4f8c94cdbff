"""Give other nodes signed permissions for at most a day."""
